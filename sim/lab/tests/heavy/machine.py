"""Asks a copy's machine what services and their libraries ask at their start."""

import ctypes
import fcntl
import os
import shutil
import signal
import socket
import struct
import time

libc = ctypes.CDLL(None, use_errno=True)
print("address", socket.gethostbyname(socket.gethostname()))
print("interfaces", socket.if_nameindex())
with socket.socket(type=socket.SOCK_DGRAM) as udp:
    udp.connect(("192.0.2.1", 9))
    reply = fcntl.ioctl(udp, 0x8915, struct.pack("40s", b"eth0"))
    print("route", udp.getsockname()[0], socket.inet_ntoa(reply[20:24]))
with socket.socket() as tcp:
    print("buffer", tcp.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) > 0)
print("priority", os.sched_getparam(0).sched_priority, os.getpriority(os.PRIO_PROCESS, 0), os.times().user)

with open("file", "w") as file:
    file.write("text")
os.truncate("file", 2)
print("length", os.path.getsize("file"))

# Java and Python unpack native libraries before they load them.
shutil.copyfile("/lib/x86_64-linux-gnu/libm.so.6", "unpacked.so")
print("library", ctypes.CDLL("./unpacked.so").ilogb(ctypes.c_double(1024)))

start = time.monotonic()
signal.signal(signal.SIGALRM, lambda *_: print("alarm", round(time.monotonic() - start)))
signal.alarm(2)
signal.pause()
timer = libc.timerfd_create(time.CLOCK_MONOTONIC, 0)
libc.timerfd_settime(timer, 0, struct.pack("4q", 1, 0, 3, 0), None)
os.read(timer, 8)
time.sleep(2.5)
print("timer", *struct.unpack("Q", os.read(timer, 8)), int(time.monotonic() - start))

print("inotify", libc.inotify_init1(0), os.strerror(ctypes.get_errno()))
