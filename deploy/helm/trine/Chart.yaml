apiVersion: v2
name: trine
description: A high-availability floating-license server, its console and its agent sidecar
type: application
version: 0.2.0
appVersion: 0.2.0
# The agent is a native sidecar.
kubeVersion: ">=1.29.0-0"
