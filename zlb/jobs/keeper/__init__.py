"""What runs on the machine that keeps a detached job: in its peer, and in the runner of the job."""
