# A mesh of three nodes, two gateways and a Redis. The overlays beside this folder are what is applied:
#
#   kubectl apply -k deploy/kubernetes/development
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: taskmesh
labels:
  - pairs: { app.kubernetes.io/part-of: taskmesh }
    includeSelectors: false
    includeTemplates: true
resources:
  - namespace.yaml
  - nodes.yaml
  - gateway.yaml
  - redis.yaml
  - network-policies.yaml
configMapGenerator:
  # What every process reads; what differs from pod to pod is in its environment. Its name ends with a hash of its
  # content, so that a change starts the pods again, one after the other.
  - name: taskmesh
    files: [cluster.config.json]
