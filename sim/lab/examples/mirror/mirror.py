#!/usr/bin/python3
"""Keeps a list of services up to date with a watch, over the JSON gateway.

Copy 1 registers the services. Each other copy mirrors them, and prints its list once it has seen the last one.
If a compaction has removed events, the mirror continues at the oldest revision that is left, and so misses services.
With --fixed, it reads the whole list again instead.
"""

import base64
import http.client
import json
import os
import sys
import time

ENDPOINTS = [url.removeprefix("http://") for url in os.environ["LAB_ENDPOINTS"].split(",")]
SERVICES = [f"services/{number:02}" for number in range(1, 16)]
TIMEOUT = 1.5
ERRORS = (OSError, http.client.HTTPException)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def key_of(pair):
    return base64.b64decode(pair["key"]).decode()


PREFIX = {"key": encode("services/"), "range_end": encode("services0")}


def post(path, request):
    """Sends a request to the current member, and returns the open response."""
    connection = http.client.HTTPConnection(ENDPOINTS[0], timeout=TIMEOUT)
    connection.request("POST", path, json.dumps(request))
    response = connection.getresponse()
    if response.status != 200:
        raise http.client.HTTPException(f"status {response.status}")
    return response


def fail_over(error):
    print(f"leaves {ENDPOINTS[0]}: {error}", file=sys.stderr)
    ENDPOINTS.append(ENDPOINTS.pop(0))
    time.sleep(0.2)


def call(path, request):
    """Repeats a request until it succeeds. Both requests of this program are safe to repeat."""
    while True:
        try:
            return json.load(post(path, request))
        except (*ERRORS, ValueError) as error:
            fail_over(error)


def register():
    for service in SERVICES:
        time.sleep(0.2)
        call("/v3/kv/put", {"key": encode(service), "value": encode("up")})


class Mirror:
    def __init__(self):
        self.load()

    def load(self):
        response = call("/v3/kv/range", PREFIX)
        self.services = {key_of(pair) for pair in response.get("kvs", [])}
        self.next_revision = int(response["header"]["revision"]) + 1

    def is_complete(self):
        return SERVICES[-1] in self.services

    def watch(self):
        """Applies events until the last service has arrived or the watch ends."""
        request = {"create_request": {**PREFIX, "start_revision": self.next_revision}}
        for line in post("/v3/watch", request):
            result = json.loads(line).get("result")
            if result is None:
                raise http.client.HTTPException("the watch has failed")
            if "compact_revision" in result:
                return self.handle_compaction(int(result["compact_revision"]))
            for event in result.get("events", []):
                self.services.add(key_of(event["kv"]))
                self.next_revision = int(event["kv"]["mod_revision"]) + 1
            if self.is_complete():
                return

    def handle_compaction(self, oldest):
        print(f"wants revision {self.next_revision}, but the oldest is {oldest}", file=sys.stderr)
        if "--fixed" in sys.argv:
            self.load()
        else:
            self.next_revision = oldest


def follow():
    mirror = Mirror()
    while not mirror.is_complete():
        try:
            mirror.watch()
        except (*ERRORS, ValueError) as error:
            fail_over(error)
    print(" ".join(sorted(mirror.services)))


if os.environ["LAB_COPY"] == "1":
    register()
else:
    follow()
