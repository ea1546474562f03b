# A new fleet in a cluster with three or more availability zones.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base]
components: [../namespace-label, ../pinned-zones]
