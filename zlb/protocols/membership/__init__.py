"""Links between nodes, failure detection, load gossip and admission to a grid.

Each node dials a bounded number of neighbours, so its cost does not grow with the grid. Other protocols see only
that a neighbour is up or lost, never a connection. Read `links` first.
"""
