# `scripts/test all`: independent jobs, whose results are kept. Sourced by scripts/test. tests/harness/jobs.py divides the server tests.

# A checksum of what all results depend on. tests/harness/inputs.py adds the test files, and the pages and SQL files that each reads.
inputs_checksum() {
  { echo "$config ${OROCHI_MORE_PG_CONFIGS:-} ${OROCHI_SIZE:-ci} ${OROCHI_RELEASE:-0} $OROCHI_SEED ${OROCHI_TEST_AM:-}"
    echo "${OROCHI_DISTANCE:-} ${OROCHI_FLUSH_DELAY:-} ${OROCHI_TRANSACTIONS:-} ${OROCHI_FUZZ_SCHEMA:-} ${OROCHI_PACKAGE:-}"
    echo "${OROCHI_PREVIOUS_PG_CONFIG:-} ${OROCHI_MIRROR_SOURCE:-} ${OROCHI_UPGRADE_TO:-} ${OROCHI_NO_INSTALL:-}"
    find "${cargo_inputs[@]}" benches bin demo monitoring packaging scripts tests \( -name __pycache__ -o -path tests/costs \) -prune -o \
      -type f ! -name 'test_*.py' ! -name '*.md' ! -path 'tests/sql/*.sql' -print0 | LC_ALL=C sort -z | xargs -0 cksum
  } | cksum | cut -d ' ' -f 1
}

# Whether --job has selected a job, or none was given.
is_selected() {
  local pattern
  for pattern in "${patterns[@]:-*}"; do
    # Unquoted, to match as a pattern.
    [[ $1 != $pattern ]] || return 0
  done
  return 1
}

# Whether a job that begins with the prefix may be selected. Otherwise its suite need not be collected.
may_select() {
  local pattern literal
  for pattern in "${patterns[@]:-*}"; do
    literal=${pattern%%[*?[]*}
    [[ $literal != "$1"* && $1 != "$literal"* ]] || return 0
  done
  return 1
}

# Lists a job, or runs its command unless it has passed. Arguments: NAME passed|pending DESCRIPTION COMMAND...
job() {
  local name=$1 state=$2 description=$3
  shift 3
  is_selected "$name" || return 0
  selected=$((selected + 1))
  if [ $lists = 1 ]; then
    printf '%-38s %-8s %s\n' "$name" "$state" "$description"
  elif [ "$state" = passed ]; then
    say "$name has passed before"
  else
    "$@" || failed_jobs+=("$name")
  fi
}

# A job that is one command. Arguments: NAME DESCRIPTION COMMAND...
command_job() {
  local state=pending
  [ ! -e "$results/$1.passed" ] || state=passed
  job "$1" $state "$2" run_command "$1" "${@:3}"
}

run_command() {
  step "  $1" logged "$@" && touch "$results/$1.passed"
}

# Builds what the jobs of a server need, before the first that runs: rustc would make Raft miss its timeouts.
declare -A installed=()
install_once() {
  [ -z "${installed[$1]:-}" ] || return 0
  step "  build for $(pg_major "$1")" install "$1" || die "the build has failed"
  if [ "$(pg_major "$1")" -ge 18 ]; then
    scripts/setup pgbackrest || say "the tests of backups are skipped, unless the system's pgBackRest supports this server"
  fi
  installed[$1]=1
}

# Arguments: NAME PROCESSES OLD_RELEASES SUITE PG_CONFIG PYTEST_ARGUMENT...
run_server_job() {
  local name=$1 count=$2 releases=$3 suite=$4 on=$5 release
  shift 5
  install_once "$on"
  for release in $releases; do
    PG_CONFIG=$on step "  build of $release" logged previous scripts/build-previous "$release" || return
  done
  log_name=$name step "  $name" shared_run "$suite" "$on" --only="$plan/$name.tests" "$@"
}

# Takes the same arguments. scripts/upgrade names the files, and has its own servers.
run_upgrade_job() {
  local name=$1 on=$5 shared
  shared=$results/upgrade-$(pg_major "$on")
  install_once "$config"
  install_once "$on"
  mkdir -p "$shared"
  rm -f "$shared"/*.{claimed,failed}
  OROCHI_NO_INSTALL=1 PYTHONPATH=tests step "  $name" logged "$name" scripts/upgrade -p harness.sharing --results="$shared" --only="$plan/$name.tests"
}

# Divides a suite into jobs, and lists or runs them. Arguments: PREFIX server|smoke|upgrade PG_CONFIG PYTEST_ARGUMENT...
suite_jobs() {
  local prefix=$1 suite=$2 on=$3 plan=$results/plan/$1 costs=$2 runner=run_server_job
  local lines line name mode state seconds tests files releases description processes
  shift 3
  may_select "$prefix" || return 0
  if [ "$suite" = upgrade ]; then
    costs=server
    runner=run_upgrade_job
  fi
  rm -rf "$plan"
  mkdir -p "$plan"
  # 5: the arguments select no test.
  OROCHI_PG_CONFIGS=$on PYTHONPATH=tests /usr/bin/python3 -m pytest --collect-only -qq -p harness.sharing -p harness.jobs --suite="$costs" \
    --results="$results/$suite-$(pg_major "$on")" --plan="$plan" --job-prefix="$prefix" "$@" > "$plan/log" 2>&1 ||
    [ $? = 5 ] || { cat "$plan/log"; die "the tests could not be collected"; }
  mapfile -t lines < "$plan/jobs"
  for line in "${lines[@]}"; do
    read -r name mode state seconds tests files releases <<< "$line"
    description=$(printf '%2d min, tests: %d, ' $(((seconds + 59) / 60)) "$tests")
    if [ "$files" = 1 ]; then description+=$(sed 's/::.*//;q' "$plan/$name.tests"); else description+="files: $files"; fi
    processes=$((files < count ? files : count))
    [ "$mode" = shared ] || processes=1
    job "$name" "$state" "$description" $runner "$name" "$processes" "$releases" "$suite" "$on" "$@"
  done
}

all_jobs() {
  local other others=() ignored=()
  for other in ${OROCHI_MORE_PG_CONFIGS:-}; do others+=("$(reachable_pg_config "$(realpath "$other")")"); done
  if [ $# != 0 ]; then
    for other in "${others[@]:-$config}"; do suite_jobs "$(pg_major "$other")" server "$other" "$@"; done
    return
  fi
  command_job clippy "clippy for PostgreSQL 16 and 17" scripts/check-majors
  # It installs a library with test functions, so it precedes the builds of the other jobs.
  command_job unit "cargo pgrx test on $(pg_major "$config")" scripts/test unit
  if [ ${#others[@]} != 0 ] && [ "$(pg_major "$config")" = 15 ] && [ "$(pg_major "${others[0]}")" = 18 ]; then
    ignored=("${major_upgrade_tests[@]/#/--ignore=}")
  fi
  for other in "${others[@]:-$config}"; do suite_jobs "$(pg_major "$other")" server "$other" "${ignored[@]}" tests; done
  [ ${#others[@]} = 0 ] || suite_jobs smoke smoke "$config" "${smoke[@]}"
  [ ${#ignored[@]} = 0 ] || OROCHI_UPGRADE_TO=${others[0]} suite_jobs major upgrade "${others[0]}" "${major_upgrade_tests[@]}"
}

# Arguments: [--list] [--job=PATTERN]... [pytest argument...]
run_jobs() {
  local argument arguments=() patterns=() lists=0 selected=0 failed_jobs=()
  for argument in "$@"; do
    case $argument in
      --list) lists=1 ;;
      --job=*) patterns+=("${argument#--job=}") ;;
      *) arguments+=("$argument") ;;
    esac
  done
  export OROCHI_SEED=${OROCHI_SEED:-1}
  export PROPTEST_RNG_SEED=$OROCHI_SEED
  results=$results/$(inputs_checksum)
  mkdir -p "$results"
  [ $lists = 1 ] || : > "$failures"
  say "seed $OROCHI_SEED; plans, logs and results are in $results"
  all_jobs "${arguments[@]}"
  [ $selected != 0 ] || die "no job matches; make test-all JOB=list lists them"
  [ $lists = 0 ] || return 0
  cat "$failures"
  [ ${#failed_jobs[@]} = 0 ] || die "${#failed_jobs[@]} of $selected jobs have failed: ${failed_jobs[*]}"
  say "jobs that have passed: $selected of $selected"
}
