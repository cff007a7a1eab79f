"""In the submitter: takes batches from the queue, and runs them on this machine or on peers."""
