#!/usr/bin/env python3
"""Uses the parts of Python's library that ordinary clients need, and prints what it saw."""

import asyncio
import http.server
import json
import os
import random
import select
import signal
import socket
import sys
import tempfile
import threading
import time
import urllib.request


class Echo(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


async def request(port):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"POST / HTTP/1.0\r\nContent-Length: 2\r\n\r\nok")
    return (await reader.read())[-2:]


def terminate(*_):
    print("terminated")
    print(random.random(), time.time(), os.getpid(), hash("text"))
    sys.exit(0)


server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Echo)
threading.Thread(target=server.serve_forever, daemon=True).start()
with urllib.request.urlopen(f"http://localhost:{server.server_port}/", b"[1]") as response:
    print("served", json.load(response))
print("asyncio", asyncio.run(request(server.server_port)))

with socket.create_connection(server.server_address, timeout=2) as idle:
    start = time.monotonic()
    select.select([idle], [], [], 1)
    try:
        idle.recv(1)
    except TimeoutError:
        print("waited", round(time.monotonic() - start))

try:
    socket.getaddrinfo("name.invalid", 80)
except socket.gaierror:
    print("look-up failed")

with tempfile.TemporaryDirectory() as directory:
    with open(f"{directory}/file", "a") as file:
        file.write("text")
    print("listed", os.listdir(directory))

signal.signal(signal.SIGTERM, terminate)
time.sleep(1000)
