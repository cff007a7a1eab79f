"""Process roles, such as peer, tracker and submitter.

A node composes protocol cores and routes messages and events between them, so that each core can be tested alone.
Nodes are as pure as their cores: the reactor and the simulator drive the same classes. Read `linked_node` first,
then `client` as a small example.
"""
