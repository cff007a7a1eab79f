"""Progress bars for the terminal and for notebooks."""
