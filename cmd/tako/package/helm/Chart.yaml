apiVersion: v2
name: tako
description: A distributed store for values and SQLite databases, whose durable home is object storage
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"
