"""What runs in the worker process around a command: it checks the machine, captures the output, and cleans up."""
