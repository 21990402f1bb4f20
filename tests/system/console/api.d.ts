// Types for the console's JSDoc comments. The test generates `schema.ts` from the OpenAPI document.
import type { components, paths } from "./schema.ts";

type Segments<Path> = Path extends `${infer First}/${infer Rest}` ? [First, ...Segments<Rest>] : [Path];
type Pattern<Parts> = { [Index in keyof Parts]: Parts[Index] extends `{${string}}` ? string : Parts[Index] };
type Json<Route> = Route extends { get: { responses: { 200: { content: { "application/json": infer Body } } } } }
  ? Body
  : never;
type Matches<Path> = {
  [Route in keyof paths]: Segments<`/v1/${Path & string}`> extends Pattern<Segments<Route>>
    ? Json<paths[Route]>
    : never;
}[keyof paths];

declare global {
  /** A response document, by its name in the OpenAPI document. */
  type Doc<Name extends keyof components["schemas"]> = components["schemas"][Name];

  /** The body that a GET of `Path` returns. It is `never` for an unknown route, and `any` for a computed one. */
  type Fetched<Path> = string extends Path ? any : Path extends string ? Matches<Path> : never;

  type Resource<Data> = { data?: Data; error?: any };

  /** A table's columns for one kind of document. */
  type Columns<Name extends keyof components["schemas"]> = Record<string, false | ((row: Doc<Name>) => unknown)>;

  /** A component's properties. `html` templates are not checked, so a property's name decides its type. */
  type Props = {
    run?: Doc<"ListedRun">;
    latest?: Doc<"ListedRun">[];
    session?: Doc<"Session">;
    question?: Doc<"Question">;
    schedule?: Doc<"Schedule">;
    activity?: Doc<"Activity">;
    attempts?: Doc<"Attempt">[];
    identity?: Doc<"Identity">;
    file?: Doc<"ChangedFile">;
    [other: string]: any;
  };

  var AsciinemaPlayer: any;
  var Diff: any;
}
