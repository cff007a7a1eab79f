"""Feeds, which deliver the latest value of one source to thousands of sinks.

To bound the load on any one node, sinks either poll each other in a tree, or are divided among several servers that
push. Read `pull_source` first for the tree, and `push_server` for the servers.
"""
