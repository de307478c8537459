import js from "@eslint/js";
import typescript from "typescript-eslint";

export default typescript.config({ ignores: ["generated"] }, js.configs.recommended, {
  files: ["src/**/*.{ts,tsx}"],
  extends: typescript.configs.recommendedTypeChecked,
  languageOptions: { parserOptions: { projectService: true } },
  rules: { "@typescript-eslint/explicit-function-return-type": ["error", { allowExpressions: true }] },
});
