# Starting point: the ring is only in etcd. This stands in for your existing fleet. See docs/migration.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
configMapGenerator:
  - name: annulus
    behavior: merge
    files: [store.yaml]
patches:
  - path: credentials.yaml
    target: { kind: StatefulSet }
