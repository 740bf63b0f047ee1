#!/bin/sh
# Runs weft.yml on this Docker host with ACLs, TLS, gossip encryption and a namespace for each project. The script
# creates a cluster with `weft init`, or joins a cluster with a join token. You can repeat it: it keeps keys and data.
set -eu
usage() {
  cat <<'END'
usage: sh setup.sh [FLAG...]
  -join-token-file=FILE  join a cluster with a token from `weft join-token create -docker-host`; - reads standard input
  -acme-email=ADDRESS    serve the routes of containers on the ports 80 and 443, with certificates from Let's Encrypt
  -address=IP            address at which other hosts reach this host; default: the address of the default route
  -node=NAME             node name; default: the name in the join token, or the host name
  -remove                remove weft with its keys and data from this host
WEFT_IMAGE names the image (default: weft), and WEFT_HOST_DIR the folder for keys and settings (default: ~/.config/weft-host).
END
}

project=weft-mesh
here=$(cd "$(dirname "$0")" && pwd)
dir=${WEFT_HOST_DIR:-${HOME:?set HOME or WEFT_HOST_DIR}/.config/weft-host}
case $dir in /*) dir=${dir%/} ;; *) dir=$PWD/${dir%/} ;; esac
settings=$dir/weft.d
ready_seconds=120
token_file='' token='' email='' address='' node='' removes='' changed='' has_applied=''

die() { echo "error: $*" >&2; exit 1; }
bad_usage() { echo "error: $*" >&2; usage >&2; exit 2; }
matches() { [ "$(printf '%s\n' "$1" | wc -l)" = 1 ] && printf '%s\n' "$1" | grep -Eqx "$2"; }
agent_id() { docker ps -aq -f "label=com.docker.compose.project=$project" -f label=com.docker.compose.service=agent; }
is_running() { [ -n "$(docker ps -q -f status=running -f "id=${1:-none}")" ]; }

# compose ARGUMENT... prints the output of Compose only if the command fails.
compose() {
  # shellcheck disable=SC2086 # The command has one or two words.
  output=$(cd "$dir" && WEFT_IMAGE=$image WEFT_CONFIG_DIR=$settings $compose_command -p $project -f weft.yml "$@" 2>&1) ||
    die "Compose has failed: $(printf '%s\n' "$output" | tail -n 3)"
}

# run_weft ARGUMENT... runs weft as the calling user, who then owns the files that weft writes to /out.
run_weft() {
  docker run --rm --network host --userns host --user "$(id -u):$(id -g)" --cap-drop ALL \
    -v "$dir:/out" -v "$settings:/etc/weft.d:ro" "$image" "$@"
}

# write_setting FILE TEXT
write_setting() {
  [ "$(cat "$settings/$1" 2>/dev/null)" != "$2" ] || return 0
  [ ! -e "$settings/$1" ] || cp "$settings/$1" "$settings/$1.before"
  printf '%s\n' "$2" >"$settings/$1"
  changed="$changed $1"
}

# Keeps a running host working if the agent rejects its new settings.
undo_settings() {
  [ -n "$changed" ] || return 0
  for file in $changed; do
    mv "$settings/$file.before" "$settings/$file" 2>/dev/null || rm "$settings/$file"
  done
  [ -z "$has_applied" ] || compose restart agent
  echo "The earlier settings are in effect again." >&2
}

parse_flags() {
  for flag; do
    case ${flag#-} in
      *=) bad_usage "$flag needs a value" ;;
      join-token-file=* | -join-token-file=*) token_file=${flag#*=} ;;
      acme-email=* | -acme-email=*) email=${flag#*=} ;;
      address=* | -address=*) address=${flag#*=} ;;
      node=* | -node=*) node=${flag#*=} ;;
      remove | -remove) removes=yes ;;
      h | help | -help) usage; exit ;;
      *) bad_usage "unknown argument $flag" ;;
    esac
  done
  [ -z "$removes" ] || [ $# = 1 ] || bad_usage "-remove takes no other flags"
  [ -z "$email" ] || matches "$email" '[A-Za-z0-9._+-]+@[A-Za-z0-9.-]+' || bad_usage "-acme-email: $email is not an email address"
  [ -z "$address" ] || matches "$address" '[0-9]+(\.[0-9]+){3}|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+' || bad_usage "-address: $address is not an IP address"
  [ -z "$node" ] || matches "$node" '[A-Za-z0-9][A-Za-z0-9-]{0,62}' || bad_usage "-node: a name has up to 63 letters, digits and hyphens"
  [ -n "$token_file" ] || return 0
  token=$(cat -- "$token_file") || die "cannot read the join token from $token_file"
  matches "$token" 'weft-join-[^ ]+' ||
    die "-join-token-file=$token_file has no join token: create a token with \`weft join-token create -node=NAME -docker-host\`"
}

check_docker() {
  command -v docker >/dev/null || die "Docker is not installed: the command docker is not on PATH"
  case ${DOCKER_HOST:-unix:} in unix:*) ;; *) die "DOCKER_HOST names another machine: run this script on the Docker host itself" ;; esac
  options=$(docker ps -q 2>&1 >/dev/null && docker info -f '{{.SecurityOptions}}' 2>&1) ||
    die "Docker does not respond: start Docker, and run this script as root or as a member of the group docker. $options"
  case $options in *rootless*) die "Docker runs rootless, so weft cannot capture the traffic of containers" ;; esac
  compose_command="docker compose"
  docker compose version >/dev/null 2>&1 || compose_command=docker-compose
  $compose_command version >/dev/null 2>&1 || die "Docker Compose is not installed"
  image=${WEFT_IMAGE:-$(sed -n 's/^WEFT_IMAGE=//p' "$dir/.env" 2>/dev/null || true)}
  : "${image:=weft}"
  # Never pull, because the default name would refer to a stranger's image in a public registry.
  docker image inspect "$image" >/dev/null 2>&1 ||
    die "the image $image is missing: build it with \`docker build -f deploy/image/Dockerfile -t weft .\`, or pull an image and name it in WEFT_IMAGE"
}

# Fails if the host or the folder has an installation that this script did not create with this folder.
check_ownership() {
  for id in $(docker ps -aq -f label=com.docker.compose.service=agent -f volume=/run/weft-capture); do
    source=$(docker inspect -f '{{range .Mounts}}{{if eq .Destination "/etc/weft.d"}}{{.Source}}{{end}}{{end}}' "$id")
    [ "$source" = "$settings" ] ||
      die "weft already runs on this host with the settings in $source, and nothing was changed. If this script has created them, set WEFT_HOST_DIR=${source%/*}. To replace that installation and its data, run: sh $here/remove.sh"
  done
  [ -z "$(ls -A "$dir" 2>/dev/null)" ] || grep -qsx "COMPOSE_PROJECT_NAME=$project" "$dir/.env" ||
    die "$dir contains other files: name an empty folder in WEFT_HOST_DIR"
}

# Deletes only the files that this script has written.
remove_files() {
  [ -d "$dir" ] || return 0
  (cd "$dir" && rm -rf weft.d cluster bin weft.yml management.token ca-key.pem .env)
  rmdir "$dir" 2>/dev/null || echo "Kept your other files in $dir."
}

remove_all() {
  WEFT_ENGINE=docker WEFT_IMAGE=$image sh "$here/remove.sh"
  remove_files
}

write_project() {
  mkdir -p "$settings" "$dir/bin"
  chmod 700 "$dir"
  printf 'COMPOSE_PROJECT_NAME=%s\nCOMPOSE_FILE=weft.yml\nWEFT_IMAGE=%s\n' $project "$image" >"$dir/.env"
  cp "$here/weft.yml" "$dir/weft.yml"
  cat >"$dir/bin/weft" <<END
#!/bin/sh
# Runs a command in the agent's container, with the token in WEFT_HTTP_TOKEN or else this host's management token.
agent=\$(docker ps -q -f label=com.docker.compose.project=$project -f label=com.docker.compose.service=agent) || exit
[ -n "\$agent" ] || { echo "error: weft's agent is not running; setup.sh starts it" >&2; exit 1; }
WEFT_HTTP_TOKEN=\${WEFT_HTTP_TOKEN:-\$(cat "\$(dirname "\$(readlink -f "\$0")")/../management.token" 2>/dev/null)}
export WEFT_HTTP_TOKEN
exec docker exec -i -e WEFT_HTTP_TOKEN "\$agent" /weft "\$@"
END
  chmod 700 "$dir/bin/weft"
}

create_cluster() {
  : "${node:=$(uname -n | cut -d. -f1 | tr -c 'A-Za-z0-9\n' -)}"
  run_weft init -directory=/out/cluster -install-directory=/etc/weft.d -server="$node" -docker-host -https-port=-1 \
    -token-sink-file=/out/management.token -force >/dev/null
  mv "$dir/cluster/$node"/* "$settings"
  mv "$dir/cluster/consul-agent-ca-key.pem" "$dir/ca-key.pem"
  rm -r "$dir/cluster"
}

# Writes the settings of a new host. host.hcl comes last, and marks the settings as complete.
create_settings() {
  ! docker volume inspect "${project}_agent" >/dev/null 2>&1 ||
    die "the volume ${project}_agent has the data of an earlier installation, whose keys are not in $dir. Name their folder in WEFT_HOST_DIR, or delete the data with: sh $0 -remove"
  [ -n "$token" ] || create_cluster
  [ -z "$token" ] || [ -z "$node" ] || write_setting node.hcl "node_name = \"$node\""
  run_weft keygen >"$settings/sealing.key"
  if [ -z "$address" ]; then
    # This command only reads the routing table.
    address=$(ip -4 route get 203.0.113.1 2>/dev/null | sed -n 's/.* src \([0-9.]*\).*/\1/p')
    [ -n "$address$token" ] || echo "This host has no default route. Before other hosts can join, repeat this command with -address=IP."
    [ -n "$address" ] || [ -z "$token" ] || die "this host has no default route: name its address with -address=IP"
    : "${address:=127.0.0.1}"
  fi
  update_settings
  write_setting host.hcl '# Written once by setup.sh. After you change the files in this folder, run this in the parent folder: docker compose restart agent
sealing_key_file         = "/etc/weft.d/sealing.key"
default_intention_policy = "deny"
client_addr              = "127.0.0.1"
docker {
  namespaces    = true
  service_scope = "host"
}'
}

update_settings() {
  [ -z "$address" ] || write_setting address.hcl "bind_addr = \"$address\""
  if [ -n "$token" ]; then
    write_setting join-token "$token"
    write_setting join.hcl 'data_dir        = "/var/lib/weft"
join_token_file = "/etc/weft.d/join-token"'
  fi
  [ -z "$email" ] || write_setting gateway.hcl "docker { acme_email = \"$email\" }"
}

# Rejects flags that an existing installation cannot apply.
check_flags() {
  [ -z "$token" ] || [ -e "$settings/join.hcl" ] ||
    die "this host is the server of its own cluster. To join another cluster, first delete this one with: sh $0 -remove"
  # The agent would join again under the token's name, and would lose its namespaces.
  [ -z "$token" ] || [ "$token" = "$(cat "$settings/join-token")" ] || ! is_ready ||
    die "this host has already joined a cluster, and the token was not used. To join again, first run: sh $0 -remove"
  [ -z "$node" ] || grep -qsx "node_name *= \"$node\"" "$settings/weft.hcl" "$settings/node.hcl" ||
    die "-node cannot rename a host that is set up. To start again, run: sh $0 -remove"
}

check_host() {
  if [ -n "$address" ] && command -v ip >/dev/null; then
    [ -n "$(ip -o address show to "$address" 2>/dev/null)" ] || die "-address: $address is not an address of this host"
  fi
  [ -n "$email" ] && [ ! -e "$settings/gateway.hcl" ] && command -v ss >/dev/null || return 0
  for port in 80 443; do
    [ -z "$(ss -Hltn "sport = :$port")" ] || die "the gateway needs the port $port, which is in use: \`ss -ltnp\` shows the program"
  done
}

# check_settings CHECK... runs `weft check -pre`.
check_settings() {
  report=$(run_weft check -pre -config-dir=/etc/weft.d "$@" 2>&1) || die "weft cannot start on this host:
$report"
}

# Succeeds if the agent reaches a leader, and on a server, if the management token and the mesh CA exist.
is_ready() {
  set -- catalog services
  [ ! -e "$dir/management.token" ] || set -- connect ca get-config
  WEFT_HTTP_TOKEN='' "$dir/bin/weft" "$@" </dev/null >/dev/null 2>&1
}

# Waits until the agent is ready. Fails if the agent exits.
wait_until_ready() {
  agent=$(agent_id)
  restarts=$(docker inspect -f '{{.RestartCount}}' "$agent")
  [ -z "$is_new" ] || restarts=0
  end=$(($(date +%s) + ready_seconds))
  until is_ready; do
    if ! is_running "$agent" || [ "$(docker inspect -f '{{.RestartCount}}' "$agent")" != "$restarts" ]; then
      docker logs --tail 5 "$agent" >&2
      [ -z "$is_new" ] || remove_all >/dev/null
      die "the agent has exited for the reason above. Correct the cause, and repeat this command"
    fi
    if [ "$(date +%s)" -ge $end ]; then
      docker logs --tail 5 "$agent" >&2
      die "the agent is not ready after $ready_seconds seconds, and keeps trying. Check that this host reaches the ports 8300 and 8301 of the servers"
    fi
    sleep 0.5
  done
}

print_summary() {
  address=$(sed -n 's/^bind_addr = "\(.*\)"/\1/p' "$settings/address.hcl")
  if [ -e "$settings/join.hcl" ]; then
    echo "This host has joined the mesh at $address."
    echo "Its keys and settings are in $dir."
  else
    echo "This host runs a mesh at $address, which denies every call until a label allows the call."
    echo "Its keys, settings and management token are in $dir. Back up that folder."
    echo "To run weft's commands: export PATH=\"$dir/bin:\$PATH\""
  fi
}

parse_flags "$@"
check_docker
check_ownership
umask 077
if [ -n "$removes" ]; then
  remove_all
  exit
fi
is_new=
[ -e "$settings/host.hcl" ] || is_new=yes
[ -n "$is_new" ] || check_flags
check_host
if [ -n "$is_new" ]; then
  remove_files
  trap remove_files EXIT
  write_project
  create_settings
  check_settings -only=pre.config -only=pre.ports
  trap 'remove_all >/dev/null' EXIT
  compose up -d
  trap - EXIT
else
  write_project
  trap undo_settings EXIT
  update_settings
  check_settings -only=pre.config
  before=$(agent_id) has_applied=yes
  compose up -d
  [ -z "$changed" ] || [ "$before" != "$(agent_id)" ] || compose restart agent
fi
wait_until_ready
trap - EXIT
rm -f "$settings"/*.before
print_summary
