"""Python calls on peers: a run of a program outlives connections, and only its submitter ever repeats a call."""
