apiVersion: v2
name: dkv
description: A replicated key-value store with etcd's API
type: application
version: 0.1.4
appVersion: 0.1.4
kubeVersion: ">=1.28.0-0"
