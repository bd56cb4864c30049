name: Set up
description: Installs Python, the programs that the tests drive, and the virtual environment.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
        cache: pip
        cache-dependency-path: pyproject.toml
    - shell: bash
      run: |
        sudo apt-get update -q
        sudo apt-get install -qy postgresql postgresql-client pgbouncer strace iproute2 iptables
        make setup PYTHON=python
