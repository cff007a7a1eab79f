"""What a search looks for: candidates (`encoding`, `masks`), a chain of hashes (`chain`) and a test (`matching`)."""
