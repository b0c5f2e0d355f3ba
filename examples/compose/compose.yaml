# holdfast on Kafka, Redis and MariaDB, capturing the table shop.orders. docs/install.md has the commands.
# For trials: nothing is replicated, and Kafka and Redis have no passwords. Only holdfast publishes ports.
name: holdfast

x-healthcheck: &healthcheck
  interval: 5s
  timeout: 10s
  start_period: 2m

services:
  holdfast:
    build:
      context: ../..
      dockerfile: examples/container/Containerfile
    command: [up]
    environment:
      HOLDFAST_TOKEN: ${HOLDFAST_TOKEN:?set it in .env}
      MARIADB_PASSWORD: ${MARIADB_PASSWORD:?set it in .env}
    ports: ["127.0.0.1:7070:7070", "127.0.0.1:3307:3307"]
    volumes:
      - ./holdfast.toml:/etc/holdfast/holdfast.toml:ro,z
      - holdfast:/var/lib/holdfast
    depends_on:
      kafka: { condition: service_healthy }
      redis-kv: { condition: service_healthy }
      redis-cache: { condition: service_healthy }
      mariadb: { condition: service_healthy }
    restart: unless-stopped
    stop_grace_period: 60s
    ulimits: { nofile: 65536 }
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  kafka:
    image: apache/kafka:4.1.0
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://localhost:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      # holdfast creates its topic, with the partitions and the message size that it needs.
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_LOG_DIRS: /var/lib/kafka/data
    volumes: ["kafka:/var/lib/kafka/data"]
    healthcheck:
      <<: *healthcheck
      # The port opens once the broker is ready. Kafka's own tools would start a JVM each time.
      test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/9092"]
    restart: unless-stopped

  # Two servers, because kv must never evict keys and the cache must.
  redis-kv:
    image: redis:7.2
    command: [redis-server, --appendonly, "yes", --maxmemory, 1gb, --maxmemory-policy, noeviction]
    volumes: ["redis-kv:/data"]
    healthcheck: &redis-healthcheck
      <<: *healthcheck
      test: [CMD, redis-cli, -e, ping]
    restart: unless-stopped

  redis-cache:
    image: redis:7.2
    command: [redis-server, --save, "", --maxmemory, 256mb, --maxmemory-policy, volatile-lru]
    healthcheck: *redis-healthcheck
    restart: unless-stopped

  # Both the source (database shop) and the hot tier (database holdfast).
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
      MARIADB_DATABASE: holdfast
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
  holdfast:
  kafka:
  redis-kv:
  mariadb:
