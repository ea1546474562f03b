# The permissions of `annulus inspect --namespace`. See docs/reference/inspect-kubernetes.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: annulus-inspect
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list] }
  # GET requests to the processes and to Consul. Some routes of these programs change state even with GET.
  - { apiGroups: [""], resources: [pods/proxy, services/proxy], verbs: [get] }
  # The runtime file of a process that does not serve it, such as Loki. You may limit this rule with resourceNames.
  - { apiGroups: [""], resources: [configmaps], verbs: [get] }
---
# Bind this Role too for etcd, for Consul with TLS, or if the API server cannot reach the pods. It lets its holder
# send anything to any port of any pod in the namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: annulus-inspect-forward
rules:
  - { apiGroups: [""], resources: [pods/portforward], verbs: [get, create] }
  # To find a pod of the store's Service.
  - { apiGroups: [""], resources: [services], verbs: [get] }
