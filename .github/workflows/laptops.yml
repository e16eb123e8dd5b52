# Runs pytasks on real macOS and Windows. The other tests have only imitations of them: see docs/operate/platforms.md.
name: laptops
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
permissions:
  contents: read
jobs:
  macos:
    runs-on: macos-latest
    timeout-minutes: 45
    defaults:
      run:
        shell: bash # with pipefail
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: 1.26.x
      - uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - name: Build and install the wheel
        run: |
          python -m venv "$RUNNER_TEMP/venv"
          echo "$RUNNER_TEMP/venv/bin" >> "$GITHUB_PATH"
          "$RUNNER_TEMP/venv/bin/pip" wheel --no-deps --wheel-dir build/wheel .
          "$RUNNER_TEMP/venv/bin/pip" install build/wheel/*.whl
          "$RUNNER_TEMP/venv/bin/pip" install -r .ci/laptops.lock
      - name: Run programs on a local node
        working-directory: node/test/up/testdata/study
        run: |
          pytasks dev > "$RUNNER_TEMP/node.log" 2>&1 &
          trap 'kill %1; cat "$RUNNER_TEMP/node.log"' EXIT
          curl --fail --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:8080/readyz
          python sim.py 1 | grep darwin.so
          python train.py | grep 'slopes: 2.0 3.0'
          rm -r models best.txt
          pytasks submit --detach --run study python train.py
          pytasks runs attach study
          grep 3.0 best.txt
      - name: Test the client
        if: ${{ !cancelled() }}
        run: python node/test/laptops/testdata/client_tests.py

  windows:
    runs-on: windows-2025
    timeout-minutes: 60
    defaults:
      run:
        shell: pwsh # Git's bash would put its own ssh before that of Windows
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: 1.26.x
      - uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - uses: Vampire/setup-wsl@v7
        with:
          distribution: Debian-13 # it has no Python
          additional-packages: openssh-server
      - name: Build and install the wheel
        run: |
          $PSNativeCommandUseErrorActionPreference = $true
          python -m venv $env:RUNNER_TEMP\venv
          Add-Content $env:GITHUB_PATH $env:RUNNER_TEMP\venv\Scripts
          & $env:RUNNER_TEMP\venv\Scripts\pip wheel --no-deps --wheel-dir build\wheel .
          & $env:RUNNER_TEMP\venv\Scripts\pip install (Get-Item build\wheel\*.whl).FullName
          & $env:RUNNER_TEMP\venv\Scripts\python -m pip install -r .ci\laptops.lock
      - name: Make a key
        run: |
          ssh-keygen -q -t ed25519 -N '' -f key
          New-Item -ItemType Directory -Force $HOME\.ssh
          Set-Content $HOME\.ssh\config 'Host wsl', 'HostName 127.0.0.1', 'Port 2222', "IdentityFile $PWD\key", 'StrictHostKeyChecking accept-new'
      - name: Make an account in WSL
        shell: wsl-bash {0}
        run: |
          useradd --create-home --password '*' ann
          install -d -o ann /home/ann/.ssh
          tr -d '\r' < key.pub > /home/ann/.ssh/authorized_keys
      - name: Run programs on a node in WSL
        working-directory: node/test/up/testdata/study
        run: |
          $PSNativeCommandUseErrorActionPreference = $true
          $env:PATH = "$env:SystemRoot\System32\OpenSSH;$env:PATH"
          # WSL stops when no program of Windows uses it.
          Start-Process wsl.exe '--user root --exec sh -c "mkdir -p /run/sshd; /usr/sbin/sshd -D -p 2222"'
          ssh -o ConnectionAttempts=60 ann@wsl true
          pytasks up ann@wsl
          if (-not ((python sim.py 1) -match 'linux-gnu.so')) { throw 'sim.py has not run on Linux' }
          if (-not ((python train.py) -match 'slopes: 2.0 3.0')) { throw 'train.py has a wrong result' }
          Remove-Item -Recurse models, best.txt
          pytasks submit --detach --run study python train.py
          pytasks runs attach study
          if ((Get-Content best.txt) -ne '3.0') { throw 'best.txt has not come back' }
          pytasks down --delete-data
      - name: Test the client
        if: ${{ !cancelled() }}
        run: python node/test/laptops/testdata/client_tests.py
