apiVersion: v2
name: weft
description: A service mesh for pods and virtual machines, without sidecars
version: 0.3.0
appVersion: 0.3.0
# Tokens of pods name their node since 1.30.
kubeVersion: ">=1.30.0-0"
