# Three nodes and a bucket, capturing the table shop.orders. docs/install.md has the commands.
# For trials: the bucket is not replicated. Only holdfast publishes ports.
name: holdfast

x-healthcheck: &healthcheck
  interval: 5s
  timeout: 10s
  start_period: 2m

x-node: &node
  build:
    context: ../..
    dockerfile: examples/container/Containerfile
  environment:
    HOLDFAST_TOKEN: ${HOLDFAST_TOKEN:?set it in .env}
    CLUSTER_SECRET: ${CLUSTER_SECRET:?set it in .env}
    S3_SECRET: ${S3_SECRET:?set it in .env}
    MARIADB_PASSWORD: ${MARIADB_PASSWORD:?set it in .env}
  depends_on:
    s3: { condition: service_healthy }
    mariadb: { condition: service_healthy }
  restart: unless-stopped
  stop_grace_period: 60s
  ulimits: { nofile: 65536 }
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node-1:
    <<: *node
    command: [node, --role=all, --name=node-1, "--listen=0.0.0.0:7071", "--advertise=node-1:7071", "--http=0.0.0.0:7070"]
    ports: ["127.0.0.1:7070:7070", "127.0.0.1:3307:3307"]
    volumes: ["./holdfast.toml:/etc/holdfast/holdfast.toml:ro,z", "node-1:/var/lib/holdfast"]

  node-2:
    <<: *node
    command: [node, --role=all, --name=node-2, "--listen=0.0.0.0:7071", "--advertise=node-2:7071", "--http=0.0.0.0:7070"]
    ports: ["127.0.0.1:7080:7070", "127.0.0.1:3308:3307"]
    volumes: ["./holdfast.toml:/etc/holdfast/holdfast.toml:ro,z", "node-2:/var/lib/holdfast"]

  node-3:
    <<: *node
    command: [node, --role=all, --name=node-3, "--listen=0.0.0.0:7071", "--advertise=node-3:7071", "--http=0.0.0.0:7070"]
    ports: ["127.0.0.1:7090:7070", "127.0.0.1:3309:3307"]
    volumes: ["./holdfast.toml:/etc/holdfast/holdfast.toml:ro,z", "node-3:/var/lib/holdfast"]

  s3:
    image: chrislusf/seaweedfs:4.48
    command: [mini, -dir=/data, -bucket=holdfast, -master.telemetry=false]
    environment:
      AWS_ACCESS_KEY_ID: holdfast
      AWS_SECRET_ACCESS_KEY: ${S3_SECRET:?set it in .env}
    volumes: ["s3:/data"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, wget, -qO-, "http://s3:8888/buckets/holdfast/"]
    restart: unless-stopped

  # The source.
  mariadb:
    image: mariadb:10.11
    command:
      - --server-id=1
      - --log-bin=binlog
      - --binlog-format=ROW
      - --binlog-row-image=FULL
      - --binlog-row-metadata=FULL
      - --sync-binlog=1
      - --expire-logs-days=3
    environment:
      MARIADB_ROOT_PASSWORD: ${MARIADB_ROOT_PASSWORD:?set it in .env}
      MARIADB_ROOT_HOST: localhost
      MARIADB_USER: holdfast
      MARIADB_PASSWORD: ${MARIADB_PASSWORD:?set it in .env}
    volumes:
      - ./shop.sql:/docker-entrypoint-initdb.d/shop.sql:ro,z
      - mariadb:/var/lib/mysql
    healthcheck:
      <<: *healthcheck
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
    restart: unless-stopped

volumes:
  node-1:
  node-2:
  node-3:
  s3:
  mariadb:
