# For a multi-machine cluster, with Redis failover, TLS and tokens. It requires an image in a registry, a Redis
# password, a certificate for each node that you may run, and an admin token:
#
#   kustomize edit set image taskmesh=registry.example.com/taskmesh:0.6.0
#   kubectl create namespace taskmesh
#   kubectl -n taskmesh create secret generic redis --from-literal=password="$(openssl rand -hex 32)"
#
#   taskmesh certs init --ca-only
#   taskmesh certs node node-0 node-1 node-2 node-3 node-4
#   taskmesh certs gateway
#   kubectl -n taskmesh create secret generic certificates \
#     $(printf -- '--from-file=%s ' certs/ca.crt certs/node-* certs/gateway.*)
#   taskmesh tokens add ada --role admin
#   kubectl -n taskmesh create secret generic tokens --from-file=tokens.json
#
#   kubectl apply -f deploy/kubernetes/rollout-guard.yaml
#   kubectl apply -k deploy/kubernetes/production
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: taskmesh
resources:
  - ../base
images:
  - name: taskmesh
    newName: registry.example.com/taskmesh
    newTag: 0.6.0
configMapGenerator:
  - name: taskmesh
    behavior: merge
    files: [cluster.config.json]
  - name: redis
    files: [redis/group.sh, redis/server.sh, redis/sentinel.sh]
patches:
  - path: redis-group.yaml
  - path: secured-nodes.yaml
  - path: secured-gateway.yaml
  - path: spread.yaml
    target: { kind: StatefulSet }
  - target: { kind: StatefulSet, name: node }
    patch: |
      - { op: replace, path: /spec/template/spec/containers/0/resources/requests, value: { cpu: "1", memory: 1Gi } }
      - { op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 50Gi }
