# Needs the namespace and the secret `holdfast`; docs/install.md has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: holdfast

images:
  - name: holdfast
    # Where you pushed the image of examples/container.
    newName: holdfast
    newTag: 0.2.1

resources: [master.yaml, store.yaml, slave.yaml, gate.yaml, capture.yaml, query.yaml]

patches:
  - path: pod.yaml
    target: { kind: StatefulSet|Deployment }

configMapGenerator:
  - name: holdfast
    files: [holdfast.toml]
    # With a hash in the name, each edit would restart all roles at once.
    options: { disableNameSuffixHash: true }
