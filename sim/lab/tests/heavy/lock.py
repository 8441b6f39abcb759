"""Holds a lock for a second. All requests share one connection to the gateway, and have chunked bodies."""

import base64
import http.client
import json
import os
import time

connection = http.client.HTTPConnection(os.environ["LAB_ENDPOINTS"].removeprefix("http://"))


def call(path, **request):
    body = json.dumps(request).encode()
    connection.request("POST", f"/v3/{path}", iter([body[:5], body[5:]]))
    return json.load(connection.getresponse())


key, value = (base64.b64encode(text).decode() for text in (b"lock", b'}"{'))
lease = call("lease/grant", TTL=12)["ID"]
absent = {"key": key, "target": "CREATE", "create_revision": 0}
put = {"requestPut": {"key": key, "value": value, "lease": lease}}
while not call("kv/txn", compare=[absent], success=[put]).get("succeeded"):
    time.sleep(1)
    call("lease/keepalive", ID=lease)
time.sleep(1)
call("lease/revoke", ID=lease)
