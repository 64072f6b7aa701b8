apiVersion: v2
name: tidegate
description: A Tidegate cluster, which applies CDC events to Delta Lake tables
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.27.0-0"
