apiVersion: v2
name: taskmesh
description: A replicated task queue. Each pod runs `taskmesh server`.
type: application
version: 0.7.0
appVersion: 0.7.0
# For the admission policy and the preStop sleep.
kubeVersion: ">=1.30.0-0"
