# The nodes, each with a disk of its own. Clients and gateways find them by the registry in Redis; this service gives
# grpcurl and client libraries a first address: nodes.taskmesh:50051.
apiVersion: v1
kind: Service
metadata:
  name: nodes
spec:
  clusterIP: None
  selector: { app.kubernetes.io/name: node }
  ports:
    - { name: grpc, port: 50051, targetPort: grpc, appProtocol: grpc }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: node
spec:
  serviceName: nodes
  # Three at least: one may be lost, or started again, at a time.
  replicas: 3
  # The first three found the mesh together, so none may wait until another one is ready.
  podManagementPolicy: Parallel
  # Lets a restarted voter catch up before the next one stops. ../rollout-guard.yaml enforces it.
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: node }
  template:
    metadata:
      labels: { app.kubernetes.io/name: node }
    spec:
      # More than worker.stopGraceMs and 7 s. SIGTERM alone is the drain: the node takes no more work, lets its handlers
      # finish, hands back the rest, hands leadership over, and stays a member.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: node }
      containers:
        - name: node
          image: taskmesh:latest
          args: [node]
          env:
            - name: TASKMESH_CONFIG
              value: /etc/taskmesh/cluster.config.json
            - name: TASKMESH_NODE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: TASKMESH_NODES_HOST
              value: 0.0.0.0
            # The address and not a name: the others hear of a new one at once, while DNS may tell the old one for half a
            # minute.
            - name: TASKMESH_NODES_ADVERTISE_HOST
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: TASKMESH_REDIS_PASSWORD
              valueFrom: { secretKeyRef: { name: redis, key: password } }
            - name: NODE_OPTIONS
              value: --max-old-space-size=512
          ports:
            - { name: grpc, containerPort: 50051 }
            - { name: metrics, containerPort: 9464 }
          # It listens once it belongs to a mesh: it waits for the other founders, and for Redis.
          startupProbe:
            grpc: { port: 50051, service: raft.v1.RaftService }
            periodSeconds: 2
            failureThreshold: 300
          # A node that waits for a leader must not be killed for it.
          livenessProbe:
            grpc: { port: 50051, service: raft.v1.RaftService }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            grpc: { port: 50051 }
            periodSeconds: 5
            timeoutSeconds: 2
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            limits: { memory: 1536Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/taskmesh, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: config
          configMap: { name: taskmesh }
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: node
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: node }
