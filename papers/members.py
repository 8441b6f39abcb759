"""Starts three real members on loopback addresses, and calls their JSON gateway."""

import base64
import json
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection

START_SECONDS = 60
HOSTS = [f"127.0.77.{number}" for number in (1, 2, 3)]
CLIENT_PORT, PEER_PORT = 23790, 23800


@contextmanager
def run_cluster(server: str) -> Iterator[list[HTTPConnection]]:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as processes:
        for host in HOSTS:
            processes.callback(processes.enter_context(start(server, host, directory)).kill)
        yield [connect(f"{host}:{CLIENT_PORT}") for host in HOSTS]


def start(server: str, host: str, directory: str) -> subprocess.Popen[bytes]:
    client, peer = f"http://{host}:{CLIENT_PORT}", f"http://{host}:{PEER_PORT}"
    cluster = ",".join(f"{name}=http://{name}:{PEER_PORT}" for name in HOSTS)
    flags = [f"--name={host}", f"--data-dir={directory}/{host}", f"--initial-cluster={cluster}", "--log-level=fatal"]
    flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    return subprocess.Popen([server, *flags])


def call(member: HTTPConnection, path: str, request: dict[str, object]) -> dict[str, object]:
    member.request("POST", f"/v3/kv/{path}", json.dumps(request))
    response = member.getresponse()
    body = response.read()
    if response.status != 200:
        raise ConnectionError(f"{member.host}: {body.decode()}")
    return json.loads(body)


def connect(address: str) -> HTTPConnection:
    deadline = time.monotonic() + START_SECONDS
    while True:
        member = HTTPConnection(address, timeout=START_SECONDS)
        try:
            call(member, "range", {"key": encode("key")})
            return member
        except ConnectionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
