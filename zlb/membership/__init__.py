"""Keys, grids, invitations and peer discovery.

Every capability opens its bus here, so authentication is set up in one place. The admission rules are pure, in
`protocols/membership`. Read `grid_membership.py` first.
"""
