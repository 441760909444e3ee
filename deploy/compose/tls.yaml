# An override for compose.yaml that enables TLS between all processes. Certificates are created on first start.
#
#   docker compose -f compose.yaml -f deploy/compose/tls.yaml up --build
#   docker compose cp gateway:/certificates certs     every caller needs the client certificate
#   curl --cacert certs/ca.crt --cert certs/client.crt --key certs/client.key https://localhost:5000/tasks
#
# The certificates are valid for a year. Delete the `certificates` volume to create new ones on the next start. The
# `observability` profile has no certificate, so it cannot scrape metrics.
x-secured: &secured
  environment:
    TASKMESH_TLS_INSECURE: "false"
    TASKMESH_TLS_FOLDER: /certificates
  volumes: ["certificates:/certificates:ro"]
  depends_on:
    certificates:
      condition: service_completed_successfully

services:
  certificates:
    image: taskmesh
    pull_policy: never
    depends_on: [image]
    entrypoint: [sh, -ec]
    # Anyone with the CA key could impersonate a node.
    command:
      - |
        test ! -f /certificates/client.crt || exit 0
        taskmesh certs init --folder /certificates
        rm /certificates/ca.key
    healthcheck: { disable: true }
    volumes: ["certificates:/certificates"]
  n1: *secured
  n2: *secured
  n3: *secured
  gateway: *secured

volumes:
  certificates:
