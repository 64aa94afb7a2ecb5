apiVersion: v2
name: chronik
description: A Kafka-compatible broker in which every partition is a Raft group
type: application
version: 0.9.0
appVersion: "0.9.0"
kubeVersion: ">=1.25.0-0"
