"""The name by which a peer of 0.13.0 starts a held search's runner, also after zlb was upgraded under that peer."""

from zlb.sent.held.runner import main

if __name__ == "__main__":
    main()
