"""The types that all layers share: effects, events, identifiers, errors, limits and configuration.

Protocol code never performs I/O. It receives the time and an event, and returns an ordered list of effects, so the
same code runs on real sockets and in the simulator. This package is the vocabulary of that contract. Read `effects`
first, then `node`.
"""
