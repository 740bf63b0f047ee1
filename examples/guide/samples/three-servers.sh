# shellcheck shell=bash
# A cluster of three servers, s1 to s3, on 127.0.0.1 to 127.0.0.3. Each server has the data directory NAME and the log
# NAME.log. All servers read their shared configuration from weft.d.
mkdir weft.d
cat >weft.d/server.hcl <<'END'
server           = true
bootstrap_expect = 3
retry_join       = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
END

# start_server NAME ADDRESS [FLAG...] starts a server in the background, and waits until its HTTP API responds.
start_server() {
  weft agent -config-dir=weft.d -node="$1" -bind="$2" -client="$2" -data-dir="$1" "${@:3}" >>"$1.log" 2>&1 &
  echo $! >"$1.pid"
  sample_wait curl -s --max-time 2 "http://$2:8500/v1/status/leader"
}

# sample_signal_servers SIGNAL NAME... sends a signal to the servers, and waits until they have exited.
sample_signal_servers() {
  local name pid pids=()
  for name in "${@:2}"; do
    pid=$(cat "$name.pid") || return
    pids+=("$pid")
  done
  kill "-$1" "${pids[@]}" || return
  { wait "${pids[@]}" || true; } 2>/dev/null
  for name in "${@:2}"; do rm "$name.pid"; done
}

# stop_server NAME... stops servers as a service manager would.
stop_server() { sample_signal_servers TERM "$@"; }

# kill_server NAME... stops servers without warning, as a power failure would.
kill_server() { sample_signal_servers KILL "$@"; }

sample_has_three_voters() {
  [ "$(weft operator raft list-peers | grep -c true)" = 3 ]
}

start_server s1 127.0.0.1 && start_server s2 127.0.0.2 && start_server s3 127.0.0.3 || return
sample_wait sample_has_three_voters && sample_wait weft connect ca get-config || return
echo "Started the servers s1 to s3 on 127.0.0.1 to 127.0.0.3, with their configuration in weft.d."
echo "To control them, run start_server NAME ADDRESS [FLAG...], stop_server NAME... or kill_server NAME..."
