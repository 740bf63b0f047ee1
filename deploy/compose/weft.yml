# weft on a Docker host, once for all its containers: docs/src/tutorials/compose.md.
# The agent's settings are in the folder weft.d beside this file, or in WEFT_CONFIG_DIR.
version: "2.4"

x-weft: &weft
  image: ${WEFT_IMAGE:-weft}
  network_mode: host
  # Root owns Docker's socket and new volumes. Only `capture` has any of its capabilities.
  user: "0"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  read_only: true
  restart: unless-stopped

services:
  agent:
    <<: *weft
    command: ["agent", "-config-dir=/etc/weft.d", "-data-dir=/var/lib/weft", "-hcl=docker { enabled = true } proxy { socket = \"/run/weft-capture/proxy.sock\" }"]
    volumes:
      - ${WEFT_CONFIG_DIR:-./weft.d}:/etc/weft.d:ro
      - agent:/var/lib/weft
      - sockets:/run/weft-capture
      - /var/run/docker.sock:/var/run/docker.sock

  # Carries the connections, so they go on while the agent is restarted or upgraded.
  proxy:
    <<: *weft
    command: ["proxy", "run", "-socket", "/run/weft-capture/proxy.sock"]
    volumes: ["sockets:/run/weft-capture"]
    stop_grace_period: 2s

  capture:
    <<: *weft
    command: ["capture", "-data-dir=/var/lib/weft"]
    cap_add: [SYS_ADMIN, NET_ADMIN]
    volumes:
      - capture:/var/lib/weft
      - sockets:/run/weft-capture
      - /var/run/docker/netns:/run/docker/netns:ro,rslave

volumes:
  agent:
  capture:
  sockets:
