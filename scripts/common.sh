# Shared by the scripts beside it: where things are, who may do what. Sourced, not run.
#
# Reads from the environment
#   PG_CONFIG         pg_config of the server to build for and run (default: a private copy of the system's;
#                     the system's itself for a script that sets uses_system_server first)
#   OROCHI_RUN_DIR    where servers keep their data while they run (default: .build/run, or a directory
#                     in /tmp when the server's user cannot reach the checkout)
#   OROCHI_CACHE_DIR  tools, PostgreSQL builds and cargo's target directory, shared by all checkouts (default:
#                     $XDG_CACHE_HOME/orochi, else ~/.cache/orochi, or /var/cache/orochi for root)
set -euo pipefail

say() { printf '\033[1m==> %s\033[0m\n' "$*"; }
die() { printf '%s: %s\n' "$(basename "$0")" "$*" >&2; exit 1; }
is_root() { [ "$(id -u)" = 0 ]; }
as_root() { if is_root; then "$@"; else sudo "$@"; fi; }
has_apt() { command -v apt-get > /dev/null && command -v dpkg-query > /dev/null; }

[[ $OSTYPE = linux* ]] || die "Orochi builds only on Linux; elsewhere, use the container image (docs/guides/containers.md)"

# The oldest supported server that is installed from packages, else the one on PATH, else the newest that apt offers, which
# scripts/setup then installs. Without any, scripts/setup says what is missing.
system_pg_config() {
  local major bindir
  for major in 15 16 17 18; do
    for bindir in "/usr/lib/postgresql/$major/bin" "/usr/pgsql-$major/bin"; do
      if [ -x "$bindir/postgres" ]; then echo "$bindir/pg_config"; return; fi
    done
  done
  if has_apt && ! [[ $(bindir=$(pg_config --bindir) && "$bindir/postgres" --version) =~ \)\ 1[5-8] ]] 2> /dev/null; then
    # A new container has no package lists.
    [ -n "$(apt-cache pkgnames postgresql-server-dev-)" ] || as_root apt-get update -q >&2
    major=$(apt-cache pkgnames postgresql-server-dev- | sed -nE 's/.*-(1[5-8])$/\1/p' | sort | tail -n 1)
    if [ -n "$major" ]; then echo "/usr/lib/postgresql/$major/bin/pg_config"; return; fi
  fi
  echo pg_config
}

requested_config=${PG_CONFIG:-}
PG_CONFIG=${PG_CONFIG:-$(system_pg_config)}
case $PG_CONFIG in
  # .build has links into the cache, and pgrx regenerates its bindings for each new path.
  */*) PG_CONFIG=$(realpath -m "$(dirname "$PG_CONFIG")")/$(basename "$PG_CONFIG") ;;
  *) PG_CONFIG=$(command -v "$PG_CONFIG" || echo "$PG_CONFIG") ;;
esac
export PG_CONFIG
checkout=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$checkout"
build=$checkout/.build

# Root's servers run as postgres, who cannot enter root's home directory.
if is_root; then user_cache=/var/cache; else user_cache=$HOME/.cache; fi
cache=$(realpath -sm "${OROCHI_CACHE_DIR:-${XDG_CACHE_HOME:-$user_cache}/orochi}")
export OROCHI_CACHE_DIR=$cache
pgrx_version=$(sed -nE 's/^pgrx = .*"=([0-9.]+)".*/\1/p' Cargo.toml)
version=$(sed -nE '0,/^version = "(.*)"/s//\1/p' Cargo.toml)
export PGRX_HOME=$cache/pgrx-$pgrx_version
export PATH=$PGRX_HOME/bin:$PATH
# Raise the number when scripts/build-postgres has to produce different servers.
postgres_cache=$cache/postgresql-v1
# PostgreSQL finds its files relative to its programs, so scripts/private-server can copy an installation below another root.
if [[ -z $requested_config && -z ${uses_system_server:-} && $PG_CONFIG = /* ]]; then
  # Debian's /usr/bin/pg_config only calls that of a server.
  [ ! -x "$PG_CONFIG" ] || PG_CONFIG=$("$PG_CONFIG" --bindir)/pg_config
  [[ $("$PG_CONFIG" --version 2> /dev/null || echo "$PG_CONFIG") =~ [0-9]+ ]]
  PG_CONFIG=$(realpath -m "$postgres_cache")/private${BASH_REMATCH[0]}$PG_CONFIG
fi
# The root of PG_CONFIG's copy, or nothing; and the pg_config of the original.
private_root=
! [[ $PG_CONFIG =~ ^"$(realpath -m "$postgres_cache")"/private[0-9]+ ]] || private_root=${BASH_REMATCH[0]}
original_config=${PG_CONFIG#"$private_root"}
# Cargo keys the contents by compiler, crate version and features.
export CARGO_TARGET_DIR=$(realpath -sm "${CARGO_TARGET_DIR:-$cache/target}")
export USER=${USER:-$(id -un)}
# cargo-pgrx would pass its own linker flags for the extension alone, and every dependency would be
# compiled twice. build.rs passes the same flags to the one link that needs them.
export CARGO_PGRX_DISABLE_GC_SECTIONS_WORKAROUND=1
# No example is built without pg_test; but a build that could contain some selects the features of the dependencies
# as a build of the tests does, so that both share what is compiled.
export PGRX_BUILD_FLAGS=--examples
cargo_inputs=(Cargo.toml Cargo.lock build.rs clippy.toml orochi.control crates examples sql src tests/files)
# They need the servers of scripts/upgrade.
major_upgrade_tests=(tests/upgrade/test_upgrade.py tests/upgrade/test_major_version.py tests/upgrade/test_ctl_major_upgrade.py)

# Runs a command as a named step, and adds its time and result to the summary that .ci/run prints.
step() {
  local name=$1 start=$SECONDS result=ok
  shift
  say "$name"
  "$@" || result=FAILED
  printf '%-55s %6d %s\n' "$name" $((SECONDS - start)) "$result" >> "${OROCHI_STEP_LOG:-/dev/stdout}"
  [ "$result" = ok ]
}

# Runs a command in the build tree, a locked copy of the checkout. rustc reuses incremental state only at the same path,
# and cargo compares modification times, which the copy changes only for files whose contents differ.
in_build_tree() (
  mkdir -p "$cache/source" && exec 9> "$cache/source.lock" || exit
  flock --nonblock 9 || { echo "waiting for another build in $cache/source" >&2; flock 9; }
  rsync --recursive --links --checksum --delete --relative "${cargo_inputs[@]}" "$cache/source" && cd "$cache/source" || exit
  # A server that outlives the command must not hold the lock.
  "$@" 9>&-
)

# Runs clippy on all targets, for the server of the given pg_config.
clippy_for() {
  local major
  PG_CONFIG=$1 scripts/setup build && major=$(pg_major "$1") || return
  say "clippy for PostgreSQL $major"
  in_build_tree cargo clippy --all-targets --no-default-features --features "pg$major pg_test" -- -D warnings
}

# Links a directory of the cache into .build, where tests find it without these scripts.
link_into_build() {
  local target=$1 link=$build/$2
  [ "$(readlink "$link")" != "$target" ] || return 0
  mkdir -p "$build"
  rm -rf "$link"
  ln -s "$target" "$link"
}

# Takes the arguments of install(1), and uses sudo only if necessary.
put() { install -D "$@" 2> /dev/null || as_root install -D "$@"; }

# The user PostgreSQL runs as: it refuses to run as root.
server_user() {
  if is_root; then echo postgres; else id -un; fi
}

# Runs a command as the server's user, who may not be allowed to enter the checkout.
as_server() {
  if is_root; then (cd / && runuser -u postgres -- "$@"); else "$@"; fi
}

pg_major() {
  [ -x "$1" ] || die "$1 is not there: PG_CONFIG has to name the pg_config of a PostgreSQL with server headers"
  "$1" --version | sed -E 's/^[^0-9]*([0-9]+).*/\1/'
}

# The interpreter for orochi_ctl. RHEL 9 packages newer ones next to its Python 3.9.
ctl_python() {
  local python
  for python in /usr/bin/python3 /usr/bin/python3.1[0-9]; do
    if "$python" -ISc 'import sys; sys.exit(sys.version_info < (3, 10))' 2> /dev/null; then echo "$python"; return; fi
  done
  return 1
}

# A directory that the server's user can reach, and that is ours. A path in /tmp is guessable: one
# that somebody else made first is refused.
run_dir() {
  local dir=${OROCHI_RUN_DIR:-}
  if [ -z "$dir" ]; then
    dir=$build/run
    mkdir -p "$dir"
    # A socket's path may have 107 bytes.
    if [ ${#dir} -gt 70 ] || ! as_server test -x "$dir" 2>/dev/null; then
      dir=/tmp/orochi-$(id -u)-$(cksum <<< "$checkout" | cut -d ' ' -f 1)
    fi
  fi
  mkdir -p -m 755 "$dir"
  [ -O "$dir" ] || die "$dir belongs to somebody else; set OROCHI_RUN_DIR"
  as_server test -x "$dir" || die "the user $(server_user) cannot reach $dir; set OROCHI_RUN_DIR"
  echo "$dir"
}

# Where files with data are kept that servers read: .build/data, unless the server's user cannot reach it.
data_dir() {
  local dir=${OROCHI_DATA_DIR:-$build/data}
  mkdir -p "$dir"
  as_server test -x "$dir" 2>/dev/null || dir=$(run_dir)/data
  mkdir -p "$dir"
  echo "$dir"
}

# The pg_config to run a server with: the given one, or one of a copy of its installation when the
# server's user cannot reach it.
reachable_pg_config() {
  local config=$1 prefix copy
  if as_server test -x "$config" 2>/dev/null; then echo "$config"; return; fi
  prefix=$(cd "$(dirname "$config")/.." && pwd)
  [[ -z $private_root || $config != "$private_root"/* ]] || prefix=$private_root
  copy=$(run_dir)/$(basename "$prefix")
  if [ ! -e "$copy/.complete" ] || [ "$config" -nt "$copy/.complete" ]; then
    rm -rf "$copy"
    cp -a "$prefix" "$copy"
    touch "$copy/.complete"
  fi
  config=$copy${config#"$prefix"}
  as_server "$(dirname "$config")/postgres" --version > /dev/null || die "the copy of $prefix in $copy does not run"
  echo "$config"
}

# Copies the installation of a pg_config below another root, without replacing newer files.
copy_installation() {
  local config=$1 root=$2 path paths=() bindir
  bindir=$("$config" --bindir)
  # The directory of the programs may be /usr/bin.
  for path in "$bindir"/{pg*,postgres,psql,{init,create,drop,cluster,reindex,vacuum}db,{create,drop}user,orochi_ctl} \
    "$("$config" --pkglibdir)" "$("$config" --sharedir)" "$("$config" --includedir-server)"; do
    [ ! -e "$path" ] || paths+=("$path")
  done
  # The programs of a build with its own libpq may look for it next to themselves.
  for path in "$bindir"/../lib/libpq.so*; do
    [ ! -e "$path" ] || paths+=("$(realpath -s "$path")")
  done
  # 23: a link leads nowhere, such as that of a removed dictionary.
  rsync --archive --update --relative --copy-unsafe-links --exclude bitcode --exclude man "${paths[@]}" "$root" || [ $? = 23 ]
}

debian_archives() {
  ! has_apt || apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Created-By: Packages' | sed -n '\#/debian/\?$#p' | sort -u
}

# Downloads a source package of a Debian suite into the current directory. The machine's own package lists are left alone.
download_debian_source() {
  local suite=$1 package=$2 work=$postgres_cache/apt-$1 uri
  uri=$(debian_archives | sed -n 1p)
  [ -n "$uri" ] || die "no Debian archive among apt's sources, from which to fetch $package"
  mkdir -p "$work/lists/partial" "$work/cache/archives/partial"
  echo "deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $uri $suite main" > "$work/sources.list"
  local options=(-q
    -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=/dev/null"
    -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache" -o "APT::Sandbox::User=root")
  say "fetching the source of $package from Debian $suite"
  apt-get "${options[@]}" update
  apt-get "${options[@]}" source --download-only "$package"
}

# An empty directory that the server's user owns.
server_dir() {
  rm -rf "$1"
  mkdir -p -m 700 "$1"
  if is_root; then chown postgres: "$1"; fi
}

# Prints the SQL of the README.
readme_example() { sed -n '/^```sql/,/^```/p' README.md | sed '/^```/d'; }
