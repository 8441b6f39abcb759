"""Makes typical calls with etcd3gw, which uses the JSON gateway, and prints their results."""

import sys
import threading

import etcd3gw
from etcd3gw import exceptions

port = int(sys.argv[1])
client = etcd3gw.client(host="127.0.0.1", port=port, timeout=20, api_path="/v3/")

# Keys.
print("put", client.put("name", "cairn"))
print("get", client.get("name"))
print("missing", client.get("none"))
client.put("bytes", b"\x00\xff\x80")
print("bytes", client.get("bytes"))
value, about = client.get("name", metadata=True)[0]
print("metadata", value, sorted(about.items()))
for number in range(5):
    client.put(f"list/{number}", str(number))
keys = [about["key"] for _, about in client.get_prefix("list/", sort_order="descend")]
print("prefix", keys)
print("all", len(client.get_all()))
print("create", client.create("name", "x"), client.create("new", "x"))
print("replace", client.replace("name", "wrong", "x"), client.replace("name", "cairn", "two"), client.get("name"))
print("delete", client.delete("name"), client.delete("name"))
print("delete prefix", client.delete_prefix("list/"), client.get_prefix("list/"))
transaction = {
    "compare": [{"key": "bmV3", "result": "EQUAL", "target": "VERSION", "version": 1}],
    "success": [{"request_range": {"key": "bmV3"}}],
    "failure": [],
}
print("transaction", client.transaction(transaction).get("succeeded"))
try:
    client.transaction({"compare": [{"key": "bmV3", "result": "NOPE", "target": "VERSION"}]})
except exceptions.Etcd3Exception as error:
    print("refused", type(error).__name__)

# Leases.
lease = client.lease(ttl=60)
client.put("leased", "x", lease=lease)
print("lease", lease.ttl() in (59, 60), lease.refresh(), lease.keys())
print("revoke", lease.revoke(), client.get("leased"))

# Watches.
events, cancel = client.watch_prefix("seen/")


def write_later():
    other = etcd3gw.client(port=port, api_path="/v3/")
    for number in range(3):
        other.put(f"seen/{number}", str(number))
    other.delete("seen/0")


writer = threading.Thread(target=write_later)
writer.start()
for event in events:
    print("event", event.get("type", "PUT"), event["kv"]["key"], event["kv"].get("value"))
    if event.get("type") == "DELETE":
        break
cancel()
writer.join()
try:
    print("once", client.watch_once("nothing", timeout=0.5))
except exceptions.WatchTimedOut:
    print("once", "timed out")

# Locks.
with client.lock("job", ttl=30) as lock:
    print("lock", lock.is_acquired(), client.lock("job", ttl=30).acquire())
print("released", lock.is_acquired())
members = client.members()
print("members", [member["name"] for member in members], sorted(client.status())[:1])
