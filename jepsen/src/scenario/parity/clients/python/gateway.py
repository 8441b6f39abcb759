"""A client of the JSON gateway, with a pool of connections that are kept alive."""

import base64
import json
import ssl
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from typing import Any

from cell import PASSWORD, REQUEST_TIMEOUT_SECONDS, USER


class Gateway:
    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.idle: list[HTTPConnection] = []
        self.token = ""
        self.tls = ssl.create_default_context(cafile="ca.pem")
        self.tls.load_cert_chain("nameless.pem", "nameless-key.pem")
        if PASSWORD:
            self.log_in()

    def call(self, path: str, **body: object) -> dict[str, Any]:
        try:
            connection = self.idle.pop()
            response = self.post(connection, path, body)
        except (IndexError, ConnectionError, ssl.SSLEOFError):
            # The pool is empty, or the server has closed the connection.
            connection = self.connect(REQUEST_TIMEOUT_SECONDS)
            response = self.post(connection, path, body)
        result: dict[str, Any] = json.load(response)
        self.idle.append(connection)
        return result

    def stream(self, path: str, **body: object) -> HTTPResponse:
        """Sends a request without a timeout, on a connection of its own."""
        return self.post(self.connect(None), path, body)

    def log_in(self) -> None:
        self.token = self.call("auth/authenticate", name=USER, password=PASSWORD)["token"]

    def connect(self, timeout: float | None) -> HTTPConnection:
        if PASSWORD:
            return HTTPSConnection(self.endpoint, timeout=timeout, context=self.tls)
        return HTTPConnection(self.endpoint, timeout=timeout)

    def post(self, connection: HTTPConnection, path: str, body: object) -> HTTPResponse:
        has_token = self.token and path != "auth/authenticate"
        headers = {"Authorization": self.token} if has_token else {}
        connection.request("POST", f"/v3/{path}", json.dumps(body).encode(), headers)
        response = connection.getresponse()
        if response.status == 401 and has_token:
            self.log_in()
        if response.status != 200:
            raise RuntimeError(f"{response.status} {response.read().decode()}")
        return response


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
