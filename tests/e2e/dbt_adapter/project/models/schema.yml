sources:
  - name: shop
    tables: [{name: orders}]
models:
  - name: paid
    description: &text "Type: VIEW\nit's \"${name}\" \\"
    columns: [{name: amount, description: *text}]
  - name: ledger
    description: *text
    columns: [{name: amount, description: *text}]
  - name: revenue
    description: *text
    columns:
      - {name: total, description: *text}
      - {name: manager, data_tests: [unique]}
unit_tests:
  - name: revenue_adds_amounts
    model: revenue
    given:
      - {input: ref('paid'), rows: [{region: east, amount: 1}, {region: east, amount: 2}]}
      - {input: ref('regions'), rows: [{region: east, manager: "'\\"}]}
    expect:
      rows: [{manager: "'\\", total: 3}]
