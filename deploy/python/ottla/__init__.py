"""Runs a temporary Ottla cluster for a test: `with ottla.Cluster(nodes=3) as cluster: cluster.bootstrap_servers`."""

from ottla.cluster import Cluster, StartError, binary

__all__ = ["Cluster", "StartError", "binary"]
