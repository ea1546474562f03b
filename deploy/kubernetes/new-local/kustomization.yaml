# A new fleet on machines without an availability zone, such as those of kind and minikube.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base]
components: [../namespace-label]
