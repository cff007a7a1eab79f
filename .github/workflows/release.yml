name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  distributions: # kept as artifacts of the run; nothing is published
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: python -m pip install uv
      - run: .ci/build-release "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v5
        with:
          name: distributions
          path: dist/
          if-no-files-found: error
