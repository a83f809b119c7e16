"""Runs the Helm chart on Kubernetes, in namespaces with no way out. ../README.md explains the parts."""
