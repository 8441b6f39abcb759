"""Makes typical calls with python-etcd and prints their results, except for values that differ between clusters."""

import sys
import threading

import etcd

port = int(sys.argv[1])
client = etcd.Client(host="127.0.0.1", port=port, allow_reconnect=True, read_timeout=20)


def show(what, result):
    if isinstance(result, etcd.EtcdResult):
        nodes = sorted((child.key, child.value, child.dir) for child in result.children)
        result = (result.action, result.key, result.value, result.dir, result.newKey,
                  result.createdIndex, result.modifiedIndex, nodes)
    print(what, result)


def refused(what, call, *arguments, **options):
    try:
        show(what, call(*arguments, **options))
    except etcd.EtcdException as error:
        print(what, type(error).__name__, error, getattr(error, "payload", None))


# Keys, conditions and directories.
show("write", client.write("/app/name", "cairn"))
show("write unicode", client.write("/app/größe", "ü & + %"))
show("read", client.read("/app/name"))
show("read quorum", client.read("/app/name", quorum=True))
show("recursive", client.read("/app", recursive=True, sorted=True))
refused("missing", client.read, "/app/none")
refused("exists", client.write, "/app/name", "x", prevExist=False)
refused("compare", client.write, "/app/name", "x", prevValue="other")
show("swap", client.write("/app/name", "two", prevValue="cairn"))
show("append", client.write("/queue", "first", append=True))
show("directory", client.write("/folder", None, dir=True))
refused("not a file", client.write, "/folder", "x")
refused("not empty", client.delete, "/app", dir=True)
refused("root", client.delete, "/", recursive=True)
result = client.read("/app/name")
result.value = "three"
show("update", client.update(result))
show("in", ("/app/name" in client, "/app/none" in client))
show("pop", client.pop("/app/name"))
show("delete", client.delete("/app", recursive=True))

# Time to live.
lived = client.write("/lease", "x", ttl=30)
print("ttl", lived.ttl, lived.expiration is not None)
print("refresh", client.refresh("/lease", ttl=60).ttl)
short = client.write("/short", "x", ttl=1)
gone = client.watch("/short", index=short.modifiedIndex + 1, timeout=10)
print("expired", gone.action, gone.key, gone._prev_node.value)

# Watches on past events, and on writes that another thread makes meanwhile.
index = client.write("/seen/a", "1").modifiedIndex
client.write("/seen/b", "2")
show("past", client.watch("/seen", index=index + 1, recursive=True))
ready = threading.Event()


def write_later():
    ready.wait()
    for number in range(5):
        etcd.Client(port=port).write(f"/seen/{number}", number)


writer = threading.Thread(target=write_later)
writer.start()
ready.set()
for event in client.eternal_watch("/seen", index=index + 2, recursive=True):
    show("event", event)
    if event.key == "/seen/4":
        break
writer.join()

# Locks, which the library builds from in-order keys and watches.
first, second = etcd.Lock(client, "job"), etcd.Lock(etcd.Client(port=port), "job")
print("lock", first.acquire(blocking=True, lock_ttl=30), first.is_acquired)
print("taken", second.acquire(blocking=False))
waiter = threading.Thread(target=lambda: print("waited", second.acquire(blocking=True, lock_ttl=30, timeout=20)))
waiter.start()
first.release()
waiter.join()
second.release()

# Cluster information.
print("machines", client.machines == [f"http://127.0.0.1:{port}"])
print("members", [(member["name"], member["clientURLs"] == [f"http://127.0.0.1:{port}"])
                  for member in client.members.values()])
print("leader", client.leader["name"], client.stats["name"], sorted(client.leader_stats))
