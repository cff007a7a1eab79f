"""Publishes and follows feeds.

There is no broker: a feed is found through records in the state directory or through peers, and `protocols/feeds`
distributes its values. Read `feed.py` first.
"""
