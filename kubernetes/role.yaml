# The permissions that annulus-kubernetes needs, and a service account that has them. Apply this file in the namespace
# of your pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: annulus-leases
rules:
  # `list` finds the sessions of dead nodes, so that they can be deleted.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, create, patch, delete]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: annulus-leases
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: annulus-leases
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: annulus-leases }
subjects: [{ kind: ServiceAccount, name: annulus-leases }]
