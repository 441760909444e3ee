# Installs the tools of the gate where possible, so that no test is skipped, and prepares the environment.
# The other scripts of this directory source it from the project's root.

warn_missing() {
  echo "$1 is unavailable; the tests that need it will be reported as skipped" >&2
}

install_grpcurl() {
  command -v grpcurl > /dev/null ||
    timeout 300 go install github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3 ||
    warn_missing grpcurl
}

install_debian_packages() {
  local packages=()
  python3 -c "import ensurepip, venv" 2> /dev/null || packages+=(python3 python3-venv)
  command -v ip > /dev/null || packages+=(iproute2)
  command -v nft > /dev/null || packages+=(nftables)
  command -v tini > /dev/null || packages+=(tini)
  command -v cc > /dev/null || packages+=(gcc libc6-dev)
  command -v luacheck > /dev/null || packages+=(lua-check)
  command -v nginx > /dev/null || packages+=(nginx-light)
  command -v haproxy > /dev/null || packages+=(haproxy)
  command -v chromium-headless-shell > /dev/null || packages+=(chromium-headless-shell)
  command -v redis-cli > /dev/null || packages+=(redis-server)
  command -v prometheus > /dev/null || packages+=(prometheus)
  compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || packages+=(postgresql)
  [ -x /usr/sbin/pgbouncer ] || packages+=(pgbouncer)
  if [ ${#packages[@]} -eq 0 ] || ! command -v apt-get > /dev/null || [ "$(id -u)" != 0 ]; then return 0; fi
  # RUNLEVEL prevents these packages from starting their services.
  (apt-get update && RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive \
    apt-get install -y --no-install-recommends "${packages[@]}") > /dev/null || warn_missing "${packages[*]}"
}

# The compatibility checks build the latest release.
if [ "$(git rev-parse --is-shallow-repository)" = true ]; then
  git fetch --unshallow || warn_missing "the git history"
fi

# The test command repeats the setup and reports its failure.
npm run --silent setup &
install_grpcurl &
install_debian_packages &
wait

if command -v go > /dev/null; then
  gobin="$(go env GOPATH)/bin"
  export PATH="$PATH:$gobin"
fi
# On a shared disk, a test that installs packages stalls the log syncs of every other test's mesh.
if [ -w /dev/shm ] && ! grep -q " /dev/shm .*noexec" /proc/mounts &&
  [ "$(df --output=avail -BG /dev/shm | tr -dc 0-9)" -ge 12 ]; then
  TMPDIR="$(mktemp -d /dev/shm/XXX)"
  export TMPDIR
  chmod 1777 "$TMPDIR"
  trap 'rm -rf "$TMPDIR"' EXIT
fi
