"""What runs in the worker process around a command. `../execution.py` lists the steps."""
