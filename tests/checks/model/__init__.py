"""Random histories against a model that knows only the documents."""
