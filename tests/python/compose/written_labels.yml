# A project without labels, for the scenario written_labels.
services:
  resolver: {image: stub, command: "stub serve udp:5353"}
  smtp: {image: stub}
  db: {image: stub, command: "stub serve tcp:5432"}
  cli: {image: stub, profiles: [debug], depends_on: [db]}
  admin: {image: stub, command: "stub serve tcp:80", profiles: [debug], ports: ["8081:80"]}
