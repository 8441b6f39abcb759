apiVersion: v2
name: cairn
description: Cairn, a distributed key-value store that is compatible with etcd
type: application
# Both are the version in Cargo.toml.
version: 0.6.0
appVersion: 0.6.0
