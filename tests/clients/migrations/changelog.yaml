databaseChangeLog:
  - changeSet:
      id: people
      author: test
      changes:
        - createTable:
            tableName: people
            remarks: Who we know
            columns:
              - column: {name: id, type: bigint, autoIncrement: true, constraints: {primaryKey: true}}
              - column: {name: name, type: varchar(20), constraints: {nullable: false}}
              - column: {name: joined, type: datetime, defaultValueComputed: now()}
        - insert: {tableName: people, columns: [column: {name: name, value: Ann}]}
        - createSequence: {sequenceName: tickets, startValue: 100}
  - changeSet: {id: tag, author: test, changes: [tagDatabase: {tag: first}]}
  - changeSet:
      id: visits
      author: test
      preConditions:
        - tableExists: {tableName: people}
        - not: [columnExists: {tableName: people, columnName: visits}]
      changes:
        - addColumn: {tableName: people, columns: [column: {name: visits, type: int, defaultValueNumeric: 0}]}
        - renameColumn: {tableName: people, oldColumnName: name, newColumnName: called}
        - createIndex: {tableName: people, indexName: by_visits, columns: [column: {name: visits}]}
        - createView: {viewName: visitors, selectQuery: "SELECT called, visits FROM people"}
