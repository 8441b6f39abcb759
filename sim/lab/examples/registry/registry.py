"""A daemon that keeps its address in a registry, under a lease. It uses the package etcd3, and thus grpcio.

The daemon does not look at the response to a renewal, so it never notices that its lease has expired.
With --fixed, it registers again.
"""

import itertools
import os
import socket
import sys
import time

import etcd3
import grpc

TTL = 15
ENDPOINTS = itertools.cycle(url.removeprefix("http://") for url in os.environ["LAB_ENDPOINTS"].split(","))


def register(client):
    lease = client.lease(TTL)
    name = socket.gethostname()
    client.put(f"services/{name}", socket.gethostbyname(name), lease)
    print("registered", name)
    return lease.id


def main():
    lease = None
    for endpoint in ENDPOINTS:
        with etcd3.client(*endpoint.split(":"), timeout=2) as client:
            try:
                while True:
                    lease = lease or register(client)
                    time.sleep(TTL / 5)
                    responses = list(client.refresh_lease(lease))
                    if "--fixed" in sys.argv and any(response.TTL <= 0 for response in responses):
                        lease = None
            except (etcd3.Etcd3Exception, grpc.RpcError) as error:
                print(f"leaves {endpoint}: {type(error).__name__}", file=sys.stderr)
                time.sleep(0.5)


main()
