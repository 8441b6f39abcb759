"""Replays the requests of flannel before version 0.7, with the parameters that its client library sends."""

import http.client
import json
import sys
import urllib.parse

NETWORK = "/v2/keys/coreos.com/network"
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
DAY = 24 * 60 * 60


class Host:
    """A machine with flannel, which keeps its connection to port 4001 open."""

    def __init__(self, address):
        self.address = address
        self.connection = http.client.HTTPConnection("127.0.0.1", 4001, timeout=30)

    def request(self, method, path, query, form=None):
        target = f"{NETWORK}{path}?{urllib.parse.urlencode(sorted(query.items()))}"
        body = form and urllib.parse.urlencode(sorted(form.items()))
        self.connection.request(method, target, body, FORM if form else {})
        response = self.connection.getresponse()
        return response.status, int(response.headers["X-Etcd-Index"]), json.loads(response.read())

    def config(self):
        return self.request("GET", "/config", {"quorum": "true", "recursive": "false", "sorted": "false"})

    def subnets(self):
        return self.request("GET", "/subnets", {"quorum": "true", "recursive": "true", "sorted": "false"})

    def lease(self):
        data = {"PublicIP": self.address, "BackendType": "vxlan", "BackendData": {"VtepMAC": "5e:1f:b2:4c:39:01"}}
        return json.dumps(data, separators=(",", ":"))

    def create(self, subnet, ttl=DAY):
        form = {"value": self.lease(), "ttl": ttl}
        return self.request("PUT", f"/subnets/{subnet}", {"prevExist": "false"}, form)

    def renew(self, subnet, index, ttl=DAY):
        form = {"value": self.lease(), "ttl": ttl}
        return self.request("PUT", f"/subnets/{subnet}", {"prevIndex": index}, form)

    def watch(self, after):
        query = {"recursive": "true", "wait": "true", "waitIndex": after + 1}
        return self.request("GET", "/subnets", query)


def show(what, response):
    status, index, body = response
    for node in (body.get("node"), body.get("prevNode")):
        if node and "nodes" in node:
            # etcd lists the nodes in a different order each time.
            node["nodes"].sort(key=lambda child: child["key"])
        for one in [node, *node.get("nodes", [])] if node else []:
            if one.pop("expiration", None):
                # A renewal or a read may happen in a later second, which changes the TTL.
                one["ttl"] = "a day" if one["ttl"] > DAY - 60 else "soon"
    print(what, status, index, json.dumps(body, sort_keys=True))


first, second, operator = Host("10.0.1.10"), Host("10.0.1.11"), Host("")
show("no network", first.config())
network = {"Network": "10.5.0.0/16", "SubnetLen": 24, "Backend": {"Type": "vxlan"}}
show("network", operator.request("PUT", "/config", {}, {"value": json.dumps(network)}))
show("config", first.config())

# Each host takes a free subnet. Two hosts may choose the same subnet.
show("no subnets", first.subnets())
created = first.create("10.5.34.0-24")
show("created", created)
show("taken", second.create("10.5.34.0-24"))
show("other", second.create("10.5.35.0-24"))
listed = first.subnets()
show("subnets", listed)

# Other hosts receive an event for a renewal and for an expired subnet.
index = created[2]["node"]["modifiedIndex"]
show("renewed", first.renew("10.5.34.0-24", index))
show("renewed by another host", second.renew("10.5.34.0-24", index))
event = second.watch(listed[1])
show("event", event)
show("short", operator.create("10.5.36.0-24", ttl=1))
event = second.watch(event[2]["node"]["modifiedIndex"])
show("event", event)
event = second.watch(event[2]["node"]["modifiedIndex"])
assert event[2]["action"] == "expire", event

# The server keeps the last thousand events. A host that missed more lists again and watches from there.
for number in range(1001):
    operator.request("PUT", "/elsewhere", {}, {"value": number})
missed = first.watch(listed[1])
show("too old", missed)
assert missed[2]["errorCode"] == 401, missed
listed = first.subnets()
show("listed again", listed)
show("new", second.create("10.5.37.0-24"))
show("event", first.watch(listed[1]))
