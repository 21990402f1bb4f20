// The bundled libraries are not checked.
declare module "*.min.js";
declare module "*.esm.js";
declare module "*/xterm.mjs";
declare module "*/htm.module.js";
declare module "*/preact.mjs";
declare module "*/hooks.mjs" {
  export function useEffect(effect: () => unknown, inputs?: unknown[]): void;
  export function useLayoutEffect(effect: () => unknown, inputs?: unknown[]): void;
  export function useMemo<Value>(compute: () => Value, inputs: unknown[]): Value;
  export function useRef<Value = any>(initial?: Value): { current: Value };
  export function useErrorBoundary(report?: (error: unknown) => void): [any, () => void];
  export function useState(initial?: unknown): [any, (value: unknown) => void];
}
