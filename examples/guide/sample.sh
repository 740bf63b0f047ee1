# shellcheck shell=bash
# Starts the agents and sample services that a page of the guide needs. In bash, from the root of the source tree or of
# an unpacked release:
#
#   source examples/guide/sample.sh NAME   changes to a new temporary directory, and starts samples/NAME.sh there
#   stop_sample                            stops everything that was started since, and deletes that directory
#
# Everything runs as the current user, and listens only on loopback addresses.

if [ -z "${BASH_VERSION:-}" ]; then
  echo "error: this script needs bash. Run bash, and then repeat the command." >&2
  return 2
fi
if [ "${BASH_SOURCE[0]}" = "$0" ]; then
  echo "error: this script changes the directory of your shell. Run it with: source $0 ${1:-NAME}" >&2
  exit 2
fi

# Stops the background jobs that were started since the sample, and restores the directory and the environment.
stop_sample() {
  [ -n "${SAMPLE_DIRECTORY:-}" ] || return 0
  local pid newest_first=''
  for pid in $(jobs -p); do
    [[ $SAMPLE_EARLIER_JOBS = *" $pid "* ]] || newest_first="$pid $newest_first"
  done
  # Services stop before their agents, so that they can deregister.
  for pid in $newest_first; do sample_stop_process "$pid"; done
  cd "$SAMPLE_EARLIER_DIRECTORY" || return
  rm -rf "$SAMPLE_DIRECTORY"
  umask "$SAMPLE_EARLIER_UMASK"
  sample_unset_client_variables
  eval "$SAMPLE_EARLIER_VARIABLES"
  unset SAMPLE_DIRECTORY
}

# sample_stop_process PID sends SIGTERM, and SIGKILL after five seconds. A server without a quorum cannot leave its
# cluster, and would wait longer than that.
sample_stop_process() {
  local attempts=50
  kill "$1" || return 0
  while kill -0 "$1" && [ $((attempts -= 1)) -gt 0 ]; do sleep 0.1; done
  [ "$attempts" -gt 0 ] || kill -KILL "$1" || true
  wait "$1" || true
} 2>/dev/null

# The names of the variables that select an agent or a token.
sample_client_variables() {
  compgen -e | grep -E '^(WEFT|CONSUL|VAULT|NOMAD)_' || true
}

sample_unset_client_variables() {
  local name
  for name in $(sample_client_variables); do unset "$name"; done
}

# sample_require PROGRAM... fails unless all programs are installed.
sample_require() {
  local program
  for program in "$@"; do
    type -P "$program" >/dev/null || {
      echo "error: $program is not installed, or not on PATH" >&2
      return 1
    }
  done
}

# sample_wait COMMAND... repeats the command until it succeeds, for at most a minute.
sample_wait() {
  local deadline=$((SECONDS + 60))
  until "$@" >/dev/null 2>&1; do
    if [ $SECONDS -ge $deadline ]; then
      echo "error: this command has failed for a minute: $*" >&2
      tail -n 5 ./*.log >&2
      return 1
    fi
    sleep 0.1
  done
}

# sample_agent [FLAG...] starts a development agent named demo, and waits until its certificate authority is ready.
sample_agent() {
  weft agent -dev -node=demo "$@" >>weft.log 2>&1 &
  sample_wait weft connect ca get-config || return
  echo "Started the agent demo at 127.0.0.1:8500; its log is weft.log."
}

# sample_http_server NAME PORT TEXT starts a web server that serves the directory NAME, and responds with TEXT at /.
sample_http_server() {
  sample_require python3 || return
  mkdir "$1" && echo "$3" >"$1/index.html"
  python3 -m http.server "$2" --bind 127.0.0.1 --directory "$1" >"$1.log" 2>&1 &
  sample_wait curl -sf "http://127.0.0.1:$2/"
}

# sample_use_http SERVICE sets the protocol of a service, so that its proxies can route and measure requests.
sample_use_http() {
  echo "{\"Kind\": \"service-defaults\", \"Name\": \"$1\", \"Protocol\": \"http\"}" | weft config write - >/dev/null
}

# sample_start NAME
sample_start() {
  local name samples
  SAMPLE_SOURCE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
  if [ $# != 1 ] || [ ! -f "$SAMPLE_SOURCE/samples/$1.sh" ]; then
    samples=$(cd "$SAMPLE_SOURCE/samples" && echo ./*.sh | sed 's|\./||g; s/\.sh//g')
    echo "error: name one of these samples: $samples" >&2
    return 2
  fi
  sample_require weft curl || return
  stop_sample
  if (: <>/dev/tcp/127.0.0.1/8500) 2>/dev/null; then
    echo "error: another program, probably an agent, is listening on 127.0.0.1:8500. Stop that program first." >&2
    return 1
  fi

  SAMPLE_EARLIER_JOBS=" $(jobs -p | tr '\n' ' ') " SAMPLE_EARLIER_DIRECTORY=$PWD SAMPLE_EARLIER_UMASK=$(umask)
  SAMPLE_EARLIER_VARIABLES=$(for name in $(sample_client_variables); do printf 'export %s=%q\n' "$name" "${!name}"; done)
  SAMPLE_DIRECTORY=$(mktemp -d "${TMPDIR:-/tmp}/weft-sample.XXXXXX") || return
  # The commands of the guide must not reach a real cluster.
  sample_unset_client_variables
  cd "$SAMPLE_DIRECTORY" || return
  echo "Changed to $SAMPLE_DIRECTORY. When you are done, run stop_sample."
  # shellcheck source=/dev/null
  source "$SAMPLE_SOURCE/samples/$1.sh" || {
    stop_sample
    return 1
  }
}

sample_start "$@"
