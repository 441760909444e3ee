# Pauses a rollout of the nodes or of Redis while one of their pods is unavailable. Requires Kubernetes 1.30.
#
# With podManagementPolicy: Parallel, the StatefulSet controller replaces node-2 even if node-0 is down, which loses
# the quorum. It ignores minReadySeconds and the PodDisruptionBudget too. OrderedReady is no alternative, because no
# node becomes ready before a majority runs. This policy rejects the deletion, and the controller retries it.
#
# Apply it once per cluster. It is not part of the overlays, so that `kubectl delete -k` leaves it in place: if it is
# deleted and recreated, the API server (seen in 1.34) evaluates it against stale StatefulSets.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: taskmesh-rollout-guard
spec:
  paramKind: { apiVersion: apps/v1, kind: StatefulSet }
  matchConstraints:
    objectSelector:
      matchLabels: { app.kubernetes.io/part-of: taskmesh }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE] }
  matchConditions:
    # People can still delete any pod. The second name applies without --use-service-account-credentials.
    - name: by-the-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
  variables:
    - name: isMember
      expression: >-
        !has(params.metadata.deletionTimestamp) &&
        oldObject.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid) &&
        int(oldObject.metadata.name.find('[0-9]+$')) < params.spec.replicas
    - name: isReady
      expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
    - name: allAvailable
      expression: params.status.?availableReplicas.orValue(0) >= [params.spec.replicas, params.status.replicas].max()
  validations:
    - expression: "!variables.isMember || !variables.isReady || variables.allAvailable"
      reason: Forbidden
      message: the rollout waits until every pod is available; to update a pod that is not ready first, delete it
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: taskmesh-rollout-guard
spec:
  policyName: taskmesh-rollout-guard
  validationActions: [Deny]
  # Selects the StatefulSets in the pod's own namespace, so one binding serves every mesh in the cluster.
  paramRef:
    selector:
      matchLabels: { app.kubernetes.io/part-of: taskmesh }
    parameterNotFoundAction: Allow
