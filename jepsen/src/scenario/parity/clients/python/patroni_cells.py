"""The loop of a primary on Patroni's own etcd layer. A failed round counts as a lost lease, because Patroni would demote."""

import time

from patroni.dcs.etcd3 import Etcd3
from patroni.postgresql.mpp import Null

from cell import PASSWORD, USER, Cell, serve

LOOP_SECONDS = 1
POLL_SECONDS = 0.1
DEFAULTS = {"ttl": 30, "retry_timeout": 10}
CREDENTIALS = {"cacert": "ca.pem", "cert": "nameless.pem", "key": "nameless-key.pem", "username": USER, "password": PASSWORD}


def start(cell: Cell) -> None:
    protocol = "https" if PASSWORD else "http"
    settings = {
        "scope": cell.name,
        "name": "primary",
        "loop_wait": LOOP_SECONDS,
        "protocol": protocol,
        "hosts": list(cell.endpoints),
        # Patroni would otherwise discover the other members.
        "use_proxies": len(cell.endpoints) == 1,
    }
    credentials = CREDENTIALS if PASSWORD else {}
    store = Etcd3({**DEFAULTS, **settings, **credentials}, Null())
    # No setting selects the member that Patroni uses first.
    store._client.set_base_uri(f"{protocol}://{cell.endpoints[0]}")
    if not store.attempt_to_acquire_leader():
        raise RuntimeError("the leader key was not created")
    while not store.get_cluster().leader:
        time.sleep(POLL_SECONDS)

    def lead() -> None:
        if not store.update_leader(store.get_cluster(), int(time.time())):
            raise RuntimeError("the leader key was not updated")

    cell.repeat(lead, LOOP_SECONDS, failure="lost")


serve(start)
