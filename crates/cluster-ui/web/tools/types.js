// Derives the response types from the OpenAPI description, so that the type checker compares the pages with the API.
import { readFileSync, writeFileSync } from "node:fs";

function toType(schema) {
  if (schema.$ref) return `Schemas["${schema.$ref.split("/").pop()}"]`;
  if (schema.anyOf) return schema.anyOf.map(toType).join(" | ");
  if (schema.items) return `Array<${toType(schema.items)}>`;
  if (schema.properties)
    return `{${Object.entries(schema.properties).map(([key, value]) => `${key}: ${toType(value)}`)}}`;
  if (schema.additionalProperties) return `Record<string, ${toType(schema.additionalProperties)}>`;
  return [schema.type ?? "any"].flat().join(" | ").replace("integer", "number");
}

const properties = JSON.parse(readFileSync("openapi.json", "utf8")).components.schemas;
writeFileSync("app/schema.d.ts", `interface Schemas ${toType({ properties })}\n`);
