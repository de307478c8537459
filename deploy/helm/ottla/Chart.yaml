apiVersion: v2
name: ottla
description: An event-streaming broker with Kafka's protocol and files
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.28.0-0"
