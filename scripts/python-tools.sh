#!/usr/bin/env bash
# Installs the Python tools, once, and prints the directory of their programs.
# All clones share the installation, which is in the user's cache.
# With the argument "servers", it installs the web frameworks and servers of the tests instead.
set -euo pipefail

python=3.12
# Python packages, by their names on PyPI. Only the released clients that `make compat` runs need httpx.
packages=(build=1.6.1 dnspython=2.8.0 gevent=25.9.1 h11=0.16.0 hatchling=1.32.4 httpx=0.28.1 mypy=1.20.0 pip=26.2.1 pytest=9.1.1 ruff=0.16.9)
# Tools that patch the interpreter, for tests/test_patched.py. httpx brings AnyIO, which the tests use too.
packages+=(eventlet=0.40.4 freezegun=1.5.5 httpretty=1.1.4 nest-asyncio=1.6.0 pyfakefs=6.0.0 pytest-socket=0.7.0)
packages+=(responses=0.26.1 time-machine=3.2.0 uvloop=0.22.1 vcrpy=8.1.1)
if [[ ${1:-} == servers ]]; then
	packages=(celery=5.6.3 django=6.0.3 fastapi=0.136.3 gevent=25.9.1 gunicorn=25.3.0 h11=0.16.0 psycopg=3.3.3 pytest=9.1.1 redis=7.4.0 uvicorn=0.48.0)
fi

# Other versions get another directory, so older checkouts keep working.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/dlm-test-tools
dir=$cache/python-$(cksum <<<"$python ${packages[*]}" | cut -d ' ' -f 1)

install() {
	rm -rf "$dir"
	if command -v micromamba >/dev/null; then
		packages=("${packages[@]/#redis=/redis-py=}")
		micromamba create -q -y -p "$dir" --override-channels -c conda-forge \
			"python=$python" "${packages[@]/#build=/python-build=}"
	else
		python3 -m venv "$dir" && "$dir/bin/python" -m pip install -q "${packages[@]/=/==}"
	fi
}

if [[ ! -e $dir/installed ]]; then
	mkdir -p "$cache"
	exec 9>"$dir.lock"
	if command -v flock >/dev/null; then # macOS has none
		flock 9
	fi
fi
if [[ ! -e $dir/installed ]]; then
	echo "python-tools: installing ${packages[*]}" >&2
	if ! install >&2; then
		echo "python-tools: cannot install the tools. Install micromamba, or Python 3.11 or later" \
			"with venv and pip (on Debian: python3-venv), and check that it reaches its packages." >&2
		exit 1
	fi
	touch "$dir/installed"
fi
echo "$dir/bin"
