# weft on a Docker host, once for all its containers: docs/src/tutorials/compose.md.
# The agent's settings are in the folder weft.d beside this file, or in WEFT_CONFIG_DIR.
# WEFT_ENGINE_SOCKET names another engine's socket below /run, such as /run/podman/podman.sock.
# `down` leaves the containers of the mesh closed. remove.sh removes weft with its rules.

x-weft: &weft
  image: ${WEFT_IMAGE:-weft}
  network_mode: host
  # With `userns-remap`, the host's network needs the host's users.
  userns_mode: host
  # Root owns Docker's socket. DAC_OVERRIDE opens what it does not own: private files in weft.d, and volumes under `userns-remap`.
  user: "0"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  read_only: true
  restart: unless-stopped

services:
  agent:
    <<: *weft
    command: ["agent", "-config-dir=/etc/weft.d", "-data-dir=/var/lib/weft", "-hcl=docker { enabled = true } proxy { socket = \"/run/weft-capture/proxy.sock\" }"]
    cap_add: [DAC_OVERRIDE]
    environment:
      DOCKER_HOST: unix:///host${WEFT_ENGINE_SOCKET:-/run/docker.sock}
    volumes:
      - ${WEFT_CONFIG_DIR:-./weft.d}:/etc/weft.d:ro
      - agent:/var/lib/weft
      - sockets:/run/weft-capture
      # The directory, because the engine makes a new socket when it restarts.
      - /run:/host/run:ro,rslave

  # Carries the connections, so they go on while the agent is restarted or upgraded.
  proxy:
    <<: *weft
    command: ["proxy", "run", "-socket", "/run/weft-capture/proxy.sock"]
    cap_add: [DAC_OVERRIDE, NET_BIND_SERVICE]
    volumes: ["sockets:/run/weft-capture"]
    stop_grace_period: 2s

  capture:
    <<: *weft
    command: ["capture", "-data-dir=/var/lib/weft"]
    cap_add: [DAC_OVERRIDE, SYS_ADMIN, NET_ADMIN, NET_RAW]
    volumes:
      - capture:/var/lib/weft
      - sockets:/run/weft-capture
      - /var/run/docker/netns:/run/docker/netns:ro,rslave
      # Podman's network namespaces.
      - /run/netns:/run/netns:ro,rslave

volumes:
  agent:
  capture:
  sockets:
