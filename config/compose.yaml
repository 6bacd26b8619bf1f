# The cluster of "Three machines" in docs/guides/deployment.md, in containers on one computer. How to start it: docs/guides/install.md
name: annulet

x-machine: &machine
  image: ${ANNULET_IMAGE:-localhost/annulet}
  command: server
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    # With "auto", each container would claim 70 % of the computer.
    ANNULET_DATANODE__MAXMEMORY: ${ANNULET_MAXMEMORY:-512mb}
  healthcheck:
    test: [CMD, annulet, status]
    interval: 5s
    timeout: 15s
    # Time to load the data directory.
    start_period: 5m

services:
  machine-1:
    <<: *machine
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7100:7100"]
    volumes: ["config:/etc/annulet", "machine-1:/var/lib/annulet"]

  machine-2:
    <<: *machine
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7110:7100"]
    volumes: ["config:/etc/annulet", "machine-2:/var/lib/annulet"]

  machine-3:
    <<: *machine
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7120:7100"]
    volumes: ["config:/etc/annulet", "machine-3:/var/lib/annulet"]

volumes:
  config:
  machine-1:
  machine-2:
  machine-3:
