# shellcheck shell=bash
# The servers s1 to s3 and the client agent web1, on 127.0.0.1 to 127.0.0.4. Gossip is encrypted, and ACLs are disabled.
# All agents read their shared configuration from weft.d. Each agent has the data directory NAME and the log NAME.log.
umask 077
mkdir weft.d && weft keygen >old.key || return
cat >weft.d/cluster.hcl <<END
retry_join         = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
encrypt            = "$(cat old.key)"
leave_on_terminate = false
END
echo 'service { name = "web", port = 8080 }' >web.hcl

# sample_start_member NAME ADDRESS
sample_start_member() {
  local role=(-server -bootstrap-expect=3)
  [ "$1" != web1 ] || role=(-config-file=web.hcl)
  weft agent "${role[@]}" -config-dir=weft.d -node="$1" -bind="$2" -client="$2" -data-dir="$1" >>"$1.log" 2>&1 &
  echo $! >"$1.pid"
}

SAMPLE_MEMBERS=(s1=127.0.0.1 s2=127.0.0.2 s3=127.0.0.3 web1=127.0.0.4)

# Restarts one agent at a time, and waits until that agent serves requests again.
restart_agents() {
  local member name address
  for member in "${SAMPLE_MEMBERS[@]}"; do
    name=${member%=*} address=${member#*=}
    sample_stop_process "$(cat "$name.pid")"
    sample_start_member "$name" "$address"
    sample_wait weft kv get -http-addr="$address:8500" color || return
    echo "Restarted $name."
  done
}

sample_cluster_is_complete() {
  [ "$(weft operator raft list-peers | grep -c true)" = 3 ] && weft catalog services | grep -x web
}

for SAMPLE_MEMBER in "${SAMPLE_MEMBERS[@]}"; do sample_start_member "${SAMPLE_MEMBER%=*}" "${SAMPLE_MEMBER#*=}"; done
sample_wait sample_cluster_is_complete && sample_wait weft kv put color red || return
echo "Started the servers s1 to s3 and the client agent web1 on 127.0.0.1 to 127.0.0.4, and stored the key color."
echo "Their configuration is in weft.d, and their gossip key in old.key. To restart them, run restart_agents."
