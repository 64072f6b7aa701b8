fixed:
  type: tidegate
prompts:
  _choose_connection:
    data directory:
      local: {hint: absolute path}
    cluster:
      endpoint: {hint: "https://HOST:7420; the token is read from TIDEGATE_TOKEN"}
  schema: {hint: where dbt builds models}
  threads: {hint: 1 or more, type: int, default: 4}
