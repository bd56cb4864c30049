import { useRows } from "../api.js";
import { Section } from "../parts.jsx";

const RIGHTS = { DQL: "read", DML: "write", DDL: "define", AL: "administer" };

export function Users() {
  const users =
    useRows(`SELECT name, CASE WHEN superuser THEN 'superuser' ELSE 'user' END AS kind, granted_roles['role'] AS roles FROM sys.users
    UNION ALL SELECT name, 'role', granted_roles['role'] FROM sys.roles ORDER BY 1`);
  const rights = useRows("SELECT * FROM sys.privileges ORDER BY grantee, class, ident, type");
  return (
    <>
      <Section
        name="Users and roles"
        {...users}
        columns={{ Name: (row) => row.name, Kind: (row) => row.kind, Roles: (row) => row.roles?.join(", ") }}
      />
      <Section
        name="Rights"
        {...rights}
        empty="Nothing was granted or denied."
        columns={{
          Who: (row) => row.grantee,
          Right: (row) => `${row.state == "DENY" ? "may not" : "may"} ${RIGHTS[row.type] ?? "use"} (${row.type})`,
          On: (row) => `${row.class.toLowerCase()} ${row.ident ?? ""}`,
          From: (row) => row.grantor,
        }}
      />
    </>
  );
}
