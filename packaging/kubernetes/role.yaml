# A service account that can use kubernetes:// in its own namespace:
#
#   kubectl apply -n NAMESPACE -f role.yaml
#
# The Role covers all Leases of the namespace, also those of other programs.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: dlm-locks
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: dlm-locks
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, update, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: dlm-locks
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: dlm-locks}
subjects:
  - {kind: ServiceAccount, name: dlm-locks}
