"""What runs on the machine that submits and collects a detached job."""
