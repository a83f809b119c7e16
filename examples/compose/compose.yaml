# A cluster in containers: three nodes, a coordinator and a proxy. MinIO is the object store, and an
# OpenTelemetry collector gathers the metrics and traces.
#
#   cargo build --profile dist --locked --package tako
#   cmd/tako/package/image.sh target/dist/tako tako:latest
#   docker compose -f examples/compose/compose.yaml up
#   curl -X PUT -d hello http://127.0.0.1:8080/values/greeting
#
# This example is for one machine. The processes use no TLS and no tokens (--insecure), and the ports
# below are open only to this machine. For several machines, see docs/operating/security.md.
x-tako: &tako
  image: ${TAKO_IMAGE:-tako:latest}
  environment:
    AWS_ENDPOINT: http://minio:9000
    AWS_ALLOW_HTTP: "true"
    AWS_REGION: us-east-1
    AWS_ACCESS_KEY_ID: minioadmin
    AWS_SECRET_ACCESS_KEY: minioadmin
    OTEL_EXPORTER_OTLP_ENDPOINT: http://collector:4318
    # The collector reads /metrics, so they would count twice.
    OTEL_METRICS_EXPORTER: none
  # Starts a process again if it fails, for example because the store is not ready yet.
  restart: on-failure
  # A node needs up to 30 s to finish its requests and to stop.
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  minio:
    # MinIO is published only as source, so the first start builds its image. That takes some minutes.
    image: ${MINIO_IMAGE:-tako-minio}
    build: ../minio
    entrypoint: ["sh", "-c"]
    # MinIO treats a folder that exists in each drive as a bucket. Here it is `tako`.
    command:
      - >-
        mkdir -p /data/drive1/tako /data/drive2/tako /data/drive3/tako /data/drive4/tako &&
        exec minio server --quiet --address :9000 '/data/drive{1...4}'
    environment:
      MINIO_ROOT_USER: minioadmin
      MINIO_ROOT_PASSWORD: minioadmin
      MINIO_BROWSER: "off"
      # Allows drives that are folders of one volume.
      MINIO_CI_CD: "on"
    volumes: ["minio:/data"]

  c1:
    <<: *tako
    # To change the cluster, edit cluster.yaml: it is read-only here, so `tako ctl attach` cannot save it.
    command: [coordinator, --id, c1, --config, /etc/tako/cluster.yaml, --insecure]
    volumes: ["c1:/var/lib/tako", "./cluster.yaml:/etc/tako/cluster.yaml:ro"]

  n1:
    <<: *tako
    command: [node, --id, n1, --coordinator, "c1:4710", --insecure]
    volumes: ["n1:/var/lib/tako"]
  n2:
    <<: *tako
    command: [node, --id, n2, --coordinator, "c1:4710", --insecure]
    volumes: ["n2:/var/lib/tako"]
  n3:
    <<: *tako
    command: [node, --id, n3, --coordinator, "c1:4710", --insecure]
    volumes: ["n3:/var/lib/tako"]

  p1:
    <<: *tako
    command: [proxy, --id, p1, --coordinator, "c1:4710", --host, 0.0.0.0, --port, "8080", --memcached-port, "11211", --insecure]
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:11211:11211"]
    volumes: ["p1:/var/lib/tako"]

  collector:
    image: ${COLLECTOR_IMAGE:-otel/opentelemetry-collector:0.130.1}
    command: ["--config=/etc/otel/collector.yaml"]
    volumes: ["./collector.yaml:/etc/otel/collector.yaml:ro"]
    # The gathered metrics, in the format of Prometheus.
    ports: ["127.0.0.1:9464:9464"]

volumes:
  minio:
  c1:
  n1:
  n2:
  n3:
  p1:
