# Does for scripts/cluster what bin/orochi@.service does in production: runs orochi_ctl prestart and the server, again whenever it exits.
# Sourced, not run. Uses that script's $home, $bin and with_password.

# Runs as the server's user while DATA.enabled exists, and holds a lock on DATA.pid.
restart_loop() {
  local data=$1 bin=$2
  exec < /dev/null >> "$data.log" 2>&1 9>> "$data.pid"
  flock --wait 1 9 || return
  echo $$ > "$data.pid"
  while [ -e "$data.enabled" ]; do
    "$(dirname "$data")/orochi_ctl" prestart -D "$data" --bindir "$bin" 9>&- && "$bin/postgres" -D "$data" 9>&-
    sleep 1 9>&-
  done
}

is_supervised() { [ -s "$home/$1.pid" ] && ! flock --nonblock --shared "$home/$1.pid" true; }

supervise() {
  touch "$home/$1.enabled"
  is_supervised "$1" || with_password setsid --fork bash -c "$(declare -f restart_loop); restart_loop \"\$@\"" supervisor "$home/$1" "$bin"
}

# Prints the descendants of the given processes, parents first. Backends leave the postmaster's process group.
descendants() {
  local IFS='|' children
  mapfile -t children < <(grep -lsE "^PPid:\s($*)$" /proc/[0-9]*/status | cut -d / -f 3)
  [ ${#children[@]} != 0 ] || return 0
  printf '%s\n' "${children[@]}"
  descendants "${children[@]}"
}

# halt SIGNAL SERVER...: signals all processes of the servers until their supervisors have exited.
halt() {
  local server supervisors deadline=$((SECONDS + 60))
  while ((SECONDS < deadline)); do
    supervisors=()
    for server in "${@:2}"; do
      rm -f "$home/$server.enabled"
      ! is_supervised "$server" || supervisors+=("$(< "$home/$server.pid")")
    done
    [ ${#supervisors[@]} != 0 ] || return 0
    kill -s "$1" $(descendants "${supervisors[@]}") 2> /dev/null || true
    sleep 0.1
  done
  die "the servers did not stop; their logs are in $home"
}
