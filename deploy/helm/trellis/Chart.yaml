apiVersion: v2
name: trellis
description: A replicated cache and key-value store for Redis and memcached clients
type: application
version: 0.6.0
appVersion: "0.6.0"
