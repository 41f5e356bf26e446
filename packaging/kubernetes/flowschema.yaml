# Optional. Gives the service account's requests for Leases a priority level of their own.
# They then neither wait behind other workloads nor delay the control plane's elections.
#
# Set the subject's namespace. Applying this needs cluster-wide permissions.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: dlm-locks
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 20
    limitResponse:
      type: Queue
      queuing: {queues: 16, handSize: 4, queueLengthLimit: 50}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: dlm-locks
spec:
  priorityLevelConfiguration: {name: dlm-locks}
  matchingPrecedence: 1000 # before service-accounts, which has 9000
  distinguisherMethod: {type: ByUser}
  rules:
    - subjects:
        - kind: ServiceAccount
          serviceAccount: {name: dlm-locks, namespace: default}
      resourceRules:
        - apiGroups: [coordination.k8s.io]
          resources: [leases]
          verbs: [get, list, watch, create, update, delete]
          namespaces: ["*"]
