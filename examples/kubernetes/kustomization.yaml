# Needs the namespace and the secret `holdfast`; docs/install.md has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: holdfast

images:
  - name: holdfast
    # Where you pushed the image of examples/container.
    newName: holdfast
    newTag: 0.3.0

resources: [nodes.yaml, services.yaml]

configMapGenerator:
  - name: holdfast
    files: [holdfast.toml]
    # So that running pods see an edit, and can reload their tokens.
    options: { disableNameSuffixHash: true }
