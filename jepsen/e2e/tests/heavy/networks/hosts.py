"""Three hosts and a client's host, each in a network namespace, with a router and a name server between them.

Host N has the name mN.test and the addresses 10.0.0.N and fd00::N. This process is host 9, and is the first process of its own
PID namespace, so its children end with it. The router is in user space, because not every kernel has netem.
"""
import fcntl
import os
import queue
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

MEMBERS, CLIENT = (1, 2, 3), 9
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
VERSION_OF_RECORD_TYPE = {1: 4, 28: 6}


def address(version, host):
    return f"10.0.0.{host}" if version == 4 else f"fd00::{host}"


def on(host):
    """Returns the prefix of a command that runs on a host."""
    return [] if host == CLIENT else ["nsenter", f"--net=net{host}"]


def run(line, host=CLIENT):
    subprocess.run(on(host) + line.split(), check=True)


def background(work, *args):
    threading.Thread(target=work, args=args, daemon=True).start()


class Network:
    def __init__(self, versions=(4,), silent_version=None, round_trip=0, lookup_time=0):
        self.versions, self.silent_version = versions, silent_version
        self.round_trip, self.lookup_time = round_trip, lookup_time
        self.packets = queue.Queue(10_000)
        self.links = {host: self.add_host(host) for host in (*MEMBERS, CLIENT)}
        for link in self.links.values():
            background(self.receive, link)
        background(self.deliver)

        server = socket.socket(FAMILIES[versions[0]], socket.SOCK_DGRAM)
        server.bind((address(versions[0], CLIENT), 53))
        background(self.serve_names, server)
        # Without the precedence, the resolver may prefer IPv4 to a private IPv6 address.
        files = {"resolv.conf": f"nameserver {server.getsockname()[0]}\n", "nsswitch.conf": "hosts: files dns\n",
                 "gai.conf": "precedence ::/0 40\nprecedence ::ffff:0:0/96 10\n"}
        for name, text in files.items():
            Path(name).write_text(text)
            run(f"mount --bind {name} /etc/{name}")

    def add_host(self, host):
        link = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(link, TUNSETIFF, struct.pack("16sH22x", b"link0", IFF_TUN | IFF_NO_PI))
        if host != CLIENT:
            Path(f"net{host}").touch()
            run(f"unshare --net=net{host} true")
            run(f"ip link set link0 netns ./net{host}")
        run("ip link set lo up", host)
        run("ip link set link0 up", host)
        for version in self.versions:
            run(f"ip address add dev link0 {address(version, host)}/{24 if version == 4 else '64 nodad'}", host)
        if 4 not in self.versions:
            run("ip -4 address flush dev lo", host)
        return link

    def receive(self, link):
        while packet := os.read(link, 65536):
            self.packets.put((time.monotonic() + self.round_trip / 2, packet))

    def deliver(self):
        while True:
            due, packet = self.packets.get()
            time.sleep(max(0, due - time.monotonic()))
            version = packet[0] >> 4
            host = packet[19 if version == 4 else 39]
            if version != self.silent_version and host in self.links:
                os.write(self.links[host], packet)

    def serve_names(self, server):
        while True:
            query, client = server.recvfrom(512)
            end = query.index(0, 12) + 5
            label, kind = query[13:13 + query[12]].decode(), query[end - 3]
            version, record = VERSION_OF_RECORD_TYPE.get(kind), b""
            if label.startswith("m") and version in self.versions:
                data = socket.inet_pton(FAMILIES[version], address(version, label[1:]))
                record = struct.pack(">HHHIH", 0xC00C, kind, 1, 0, len(data)) + data
            response = query[:2] + struct.pack(">5H", 0x8580, 1, bool(record), 0, 0) + query[12:end] + record
            if label != "unanswered":
                background(self.respond, server, response, client)

    def respond(self, server, response, client):
        time.sleep(self.lookup_time)
        server.sendto(response, client)
