"""Runs a kube-apiserver, and creates, reads and watches ConfigMaps through it. The program exits if the API server does."""

import json
import os
import ssl
import subprocess
import time
from http.client import HTTPResponse, HTTPSConnection
from pathlib import Path

from cell import PASSWORD, REOPEN_SECONDS, REQUEST_TIMEOUT_SECONDS, Cell, Request, error_of, serve, spawn

PORT = 6443
MAPS = "/api/v1/namespaces/default/configmaps"
HEADERS = {"Authorization": "Bearer parity", "Content-Type": "application/json"}
TLS = ssl.create_default_context(cafile="ca.pem")
POLL_SECONDS = 0.5


def start(cell: Cell) -> Request:
    server = start_server(cell)
    spawn(lambda: os._exit(server.wait()))

    def is_ready() -> bool:
        return not error_of(lambda: send("/readyz").read())

    def create() -> None:
        send(f"{MAPS}?timeout=5s", {"metadata": {"generateName": "map-"}}).read()

    def watch() -> None:
        send(f"{MAPS}?watch=1&resourceVersion=0", timeout=None).read()
        raise EOFError("the watch has ended")

    def request(number: int) -> None:
        if number % 2 == 1:
            send("/api/v1/namespaces/default?timeout=5s").read()
            return
        was_ready = is_ready()
        if error := error_of(create):
            if was_ready and is_ready():
                cell.report("misled", number, "the API server is ready, but cannot write")
            raise RuntimeError(error)

    while not is_ready() or error_of(create):
        time.sleep(POLL_SECONDS)
    cell.repeat(watch, REOPEN_SECONDS, failure="ended")
    return request


def start_server(cell: Cell) -> subprocess.Popen[bytes]:
    tokens = Path("tokens.csv")
    tokens.write_text("parity,parity,parity,system:masters\n")
    scheme = "https" if PASSWORD else "http"
    flags = [
        "--etcd-servers=" + ",".join(f"{scheme}://{endpoint}" for endpoint in cell.endpoints),
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        f"--secure-port={PORT}",
        "--endpoint-reconciler-type=none",
        "--service-cluster-ip-range=127.9.0.0/24",
        "--cert-dir=.",
        "--tls-cert-file=root.pem",
        "--tls-private-key-file=root-key.pem",
        f"--token-auth-file={tokens}",
        "--service-account-issuer=parity",
        "--service-account-key-file=root.pem",
        "--service-account-signing-key-file=root-key.pem",
    ]
    if PASSWORD:
        flags += ["--etcd-cafile=ca.pem", "--etcd-certfile=root.pem", "--etcd-keyfile=root-key.pem"]
    command = ["setpriv", "--pdeathsig=KILL", "kube-apiserver", *flags]
    with open("kube-apiserver.log", "wb") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=log)


def send(path: str, body: object = None, timeout: float | None = REQUEST_TIMEOUT_SECONDS) -> HTTPResponse:
    connection = HTTPSConnection("127.0.0.1", PORT, timeout=timeout, context=TLS)
    if body is None:
        connection.request("GET", path, headers=HEADERS)
    else:
        connection.request("POST", path, json.dumps(body).encode(), HEADERS)
    response = connection.getresponse()
    if response.status >= 300:
        raise RuntimeError(f"{response.status} {response.read().decode()}")
    return response


serve(start)
