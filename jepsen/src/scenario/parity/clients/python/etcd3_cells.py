"""The cells of python-etcd3, which takes one endpoint and does not retry."""

import etcd3

from cell import PASSWORD, RENEWAL_SECONDS, REOPEN_SECONDS, REQUEST_TIMEOUT_SECONDS, TTL_SECONDS, USER, Cell, Request, serve

CREDENTIALS = {"ca_cert": "ca.pem", "cert_cert": "nameless.pem", "cert_key": "nameless-key.pem", "user": USER, "password": PASSWORD}


def start(cell: Cell) -> Request:
    host, port = cell.endpoints[0].split(":")
    credentials = CREDENTIALS if PASSWORD else {}
    client = etcd3.client(host, port, timeout=REQUEST_TIMEOUT_SECONDS, **credentials)
    lease = client.lease(TTL_SECONDS)
    revision = client.put(f"lease/{cell.name}", "", lease).header.revision

    def watch() -> None:
        nonlocal revision
        events, _cancel = client.watch("tick", start_revision=revision + 1)
        for event in events:
            revision = event.mod_revision
            cell.report("event", event.version)
        raise EOFError("the watch has ended")

    def request(number: int) -> None:
        if number % 2 == 0:
            client.put(f"put/{cell.name}/{number}", "")
        else:
            client.get(f"key/{number}")

    cell.repeat(watch, REOPEN_SECONDS, failure="ended")
    cell.repeat(lease.refresh, RENEWAL_SECONDS, failure="note")
    return request


serve(start)
