"""The parts that only `zlb.nodes.peer.Peer` uses. Each owns the state of one concern, and none knows the peer."""
