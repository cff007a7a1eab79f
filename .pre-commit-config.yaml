# The quick gates of bin/check. They use the tools that it installs into .venv, so setup.cfg alone sets their versions.
repos:
  - repo: local
    hooks:
      - id: lint
        name: lint
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
      - id: format
        name: format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, markdown]
      - id: layers
        name: layers
        entry: .venv/bin/lint-imports --no-logo
        language: system
        files: ^(zlb/.*\.py|setup\.cfg)$
        pass_filenames: false
      - id: types
        name: types
        entry: .venv/bin/python -m mypy
        language: system
        files: ^((zlb|bench)/.*\.py|setup\.cfg)$
        pass_filenames: false
