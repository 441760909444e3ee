# Stateless workers for a mesh from the Helm chart. This runs docs/examples/word-worker.mjs from the taskmesh image;
# substitute your own image and command. scaling.yaml needs KEDA (https://keda.sh), and a Prometheus that scrapes the mesh.
#
#   kubectl -n taskmesh apply -f deploy/kubernetes/workers
#   taskmesh submit count-words '{"text": "to be or not to be"}' --queue words
apiVersion: apps/v1
kind: Deployment
metadata:
  name: words
spec:
  # scaling.yaml sets the number of replicas.
  selector:
    matchLabels: { app.kubernetes.io/name: words }
  template:
    metadata:
      labels: { app.kubernetes.io/name: words }
    spec:
      # Must exceed the worker's stopGraceMs (10 s by default). On SIGTERM, it finishes or returns its tasks.
      terminationGracePeriodSeconds: 20
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: worker
          image: taskmesh:latest
          imagePullPolicy: IfNotPresent
          command: [tini, --, node, docs/examples/word-worker.mjs]
          envFrom:
            - secretRef: { name: taskmesh-connection }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
