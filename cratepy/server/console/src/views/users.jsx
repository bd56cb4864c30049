// The Users view: users, roles and their privileges.
import { useRows } from "../api.js";
import { Section } from "../components.jsx";

const ACTIONS = { DQL: "read", DML: "write", DDL: "define", AL: "administer" };

export function Users() {
  const users =
    useRows(`SELECT name, CASE WHEN superuser THEN 'superuser' ELSE 'user' END AS kind, granted_roles['role'] AS roles FROM sys.users
    UNION ALL SELECT name, 'role', granted_roles['role'] FROM sys.roles ORDER BY 1`);
  const privileges = useRows("SELECT * FROM sys.privileges ORDER BY grantee, class, ident, type");
  return (
    <>
      <Section
        name="Users and roles"
        {...users}
        columns={{ Name: (row) => row.name, Kind: (row) => row.kind, Roles: (row) => row.roles?.join(", ") }}
      />
      <Section
        name="Privileges"
        {...privileges}
        empty="No privileges have been granted or denied."
        columns={{
          Grantee: (row) => row.grantee,
          Privilege: (row) => `${row.state == "DENY" ? "may not" : "may"} ${ACTIONS[row.type] ?? "use"} (${row.type})`,
          On: (row) => `${row.class.toLowerCase()} ${row.ident ?? ""}`,
          Grantor: (row) => row.grantor,
        }}
      />
    </>
  );
}
