#!/bin/sh
# show.sh URL: prints a cluster's user data with etcdctl, without the values that change at each start.
export ETCDCTL_API=3 ETCDCTL_ENDPOINTS="$1"
etcdctl get "" --from-key -w json | sed 's/.*"revision":\([0-9]*\).*"kvs"/\1 kvs/'
etcdctl get a --rev=7
etcdctl lease list
etcdctl alarm list
etcdctl member list | cut -d, -f1-3,6
